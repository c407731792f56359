//! Answers what listens on this host, and how well it is protected.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_analysis::coverage::{Coverage, Interfaces};
use appliance_analysis::exposure::Service;
use appliance_cluster::host;
use appliance_resources::EnforcementState;
use appliance_resources::host_state::{GapKind, HostState};
use appliance_resources::nat::NatRule;
use appliance_sockets::listeners::{self, Transport};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::connections::local::LocalConnections;
use crate::host_state::{self, LocalHost};

/// How long the answers of the nodes may take.
pub const TIME_LIMIT: Duration = Duration::from_secs(4);

/// How long an answer waits until the kernel has the policy of the question.
const ENFORCEMENT_WAIT: Duration = Duration::from_secs(2);

/// Upper limit for the listening ports in an answer, and for the published ones. One rule can publish thousands.
const SERVICES_MAX: usize = 250;

/// Upper limit for the problems in an answer.
const PROBLEMS_MAX: usize = 5;

/// Upper limit for concurrent answers. Each reads the files of all processes.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// The question. Only the nodes that it names answer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    pub nodes: BTreeSet<String>,
    /// Whether the answer has the SSH ports.
    pub ssh: bool,
    /// Whether the answer has the coverage and the interfaces, from which a preview is calculated.
    pub preview: bool,
    /// The revision of the member that asks.
    pub revision: u64,
}

/// The answer of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reply {
    pub services: Vec<Service>,
    pub problems: Vec<String>,
    pub open_interfaces: Vec<String>,
    pub ssh_ports: Vec<u16>,
    /// Older nodes send neither this nor the following fields.
    pub state: Option<HostState>,
    pub coverage: Option<Coverage>,
    pub interfaces: Interfaces,
}

impl Reply {
    /// `None` if this node is busy with other such questions.
    pub async fn new(local: LocalConnections, request: Request) -> Option<Reply> {
        // A question directly after a write must not get the state before it.
        let enforcement = local.report.borrow().state;
        let is_behind = matches!(enforcement, EnforcementState::Enforcing | EnforcementState::WaitingForSync)
            && local.wait_reported(request.revision, ENFORCEMENT_WAIT).await.is_err();
        let permit = tokio::time::timeout(TIME_LIMIT, RUNNING.acquire()).await.ok()?.ok()?;
        let read = move || {
            let _permit = permit;
            Reply::read(&local, &request, is_behind)
        };
        spawn_blocking(read).await.ok()
    }

    fn read(local: &LocalConnections, request: &Request, is_behind: bool) -> Reply {
        let report = local.report.borrow().clone();
        let own = LocalHost { name: &local.node_name, report: &report, reader: local.registry.reader() };
        let mut state = own.state(local.registry.raft());
        state.policy_may_be_old |= is_behind;
        let mut problems = problems(&state);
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
            ssh_ports: if request.ssh { host::ssh_ports().into_iter().collect() } else { Vec::new() },
            state: Some(state),
            coverage: if request.preview { own.coverage() } else { None },
            interfaces: if request.preview { host_state::interfaces() } else { Interfaces::new() },
        }
    }
}

/// The gaps that older versions expect as text. They add those of interfaces and of IPv6 themselves.
pub fn problems(state: &HostState) -> Vec<String> {
    let gaps = state.gaps.iter().filter(|gap| !matches!(gap.kind, GapKind::Interface | GapKind::Ipv6));
    gaps.take(PROBLEMS_MAX).map(|gap| gap.message.clone()).collect()
}
