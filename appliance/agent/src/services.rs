//! Answers what listens on this host, and whether its kernel enforces the policy.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::exposure::Service;
use appliance_cluster::host;
use appliance_resources::nat::NatRule;
use appliance_resources::{EndpointState, EnforcementState, NodeReportStatus};
use appliance_sockets::listeners::{self, Transport};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// How long the answers of the nodes may take.
pub const TIME_LIMIT: Duration = Duration::from_secs(4);

/// Upper limit for the listening ports in an answer, and for the published ones. One rule can publish thousands.
const SERVICES_MAX: usize = 250;

/// Upper limit for the problems in an answer.
const PROBLEMS_MAX: usize = 5;

/// Upper limit for concurrent answers. Each reads the files of all processes.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// The question. Only the nodes that it names answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub nodes: BTreeSet<String>,
    /// Whether the answer has the SSH ports.
    pub ssh: bool,
}

/// The answer of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reply {
    pub services: Vec<Service>,
    pub problems: Vec<String>,
    pub open_interfaces: Vec<String>,
    pub ssh_ports: Vec<u16>,
}

impl Reply {
    /// `None` if this node is busy with other such questions.
    pub async fn new(report: NodeReportStatus, ssh: bool) -> Option<Reply> {
        let permit = tokio::time::timeout(TIME_LIMIT, RUNNING.acquire()).await.ok()?.ok()?;
        let read = move || {
            let _permit = permit;
            Reply::read(&report, ssh)
        };
        spawn_blocking(read).await.ok()
    }

    fn read(report: &NodeReportStatus, ssh: bool) -> Reply {
        let mut problems = problems(report);
        let listening = listeners::list()
            .inspect_err(|error| problems.push(format!("cannot list its ports: {error}")))
            .unwrap_or_default();
        let service = |((transport, port), process): ((Transport, u16), String)| Service {
            protocol: transport as u8,
            port,
            process,
            ..Service::default()
        };
        let mut services: Vec<Service> = listening.into_iter().take(SERVICES_MAX).map(service).collect();
        let translated = |rule: &NatRule, (protocol, port, to)| {
            let (redirected_to, published_as) =
                if rule.is_redirection() { (Some(to), None) } else { (None, Some(to)) };
            Service { protocol, port, published_as, redirected_to, ..Service::default() }
        };
        let rules = host::nat_rules();
        let translated = rules.iter().flat_map(|rule| rule.published().map(|ports| translated(rule, ports)));
        services.extend(translated.take(SERVICES_MAX));
        Reply {
            services,
            problems,
            open_interfaces: report.uncovered.iter().map(|interface| interface.name.clone()).collect(),
            ssh_ports: if ssh { host::ssh_ports().into_iter().collect() } else { Vec::new() },
        }
    }
}

fn problems(report: &NodeReportStatus) -> Vec<String> {
    let state = match report.state {
        EnforcementState::Enforcing => None,
        EnforcementState::Disabled => Some("enforcement is switched off, so all ports are open".to_owned()),
        EnforcementState::Disarmed => Some("it is disarmed, so all ports are open".to_owned()),
        state => Some(
            format!("its kernel does not have the current policy ({}) {}", state.as_str(), report.message)
                .trim_end()
                .to_owned(),
        ),
    };
    let failed = report.endpoints.iter().filter(|endpoint| endpoint.state == EndpointState::Error);
    let failed = failed.map(|endpoint| format!("{} {}: {}", endpoint.kind, endpoint.name, endpoint.reason));
    state.into_iter().chain(failed).take(PROBLEMS_MAX).collect()
}
