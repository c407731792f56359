//! Answers the question of another member about this host: what listens on it, and how well it is protected. `status`, plans and the search
//! for SSH ports ask this question.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use appliance_analysis::coverage::{Coverage, Interfaces};
use appliance_analysis::exposure::{Inventory, Service};
use appliance_cluster::host;
use appliance_dataplane::dns::Names;
use appliance_host::network::resolvers;
use appliance_host::sockets::listeners::groups;
use appliance_resources::host::state::{GapKind, HostState};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{EnforcementState, NodeReportStatus};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::connections::local::LocalConnections;
use crate::host_state::{self, LocalHost};
use crate::listeners;
use crate::own_network;
use crate::traffic::DropProblems;

/// How long the answers of the nodes may take.
pub const TIME_LIMIT: Duration = Duration::from_secs(4);

/// How long an answer waits until the kernel has the policy of the question.
const ENFORCEMENT_WAIT: Duration = Duration::from_secs(2);

/// Upper limit for the problems in an answer.
const PROBLEMS_MAX: usize = 5;

/// Upper limit for concurrent answers. Each reads the files of all processes.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// The question. Only the nodes that it names answer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicesQuestion {
    pub nodes: BTreeSet<String>,
    /// Whether to search for the ports of the SSH server, and to add them to the answer.
    pub ssh: bool,
    /// Whether to add the coverage and the interfaces, from which the asking member calculates the state after a change.
    pub preview: bool,
    /// Whether to add the inventory: all listeners, together with the network of the host.
    pub inventory: bool,
    /// The revision of the member that asks.
    pub revision: u64,
}

/// The answer of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicesReply {
    pub services: Vec<Service>,
    pub problems: Vec<String>,
    pub open_interfaces: Vec<String>,
    pub ssh_ports: Vec<u16>,
    pub state: Option<HostState>,
    pub coverage: Option<Coverage>,
    pub interfaces: Interfaces,
    pub inventory: Option<Inventory>,
    /// The objects that only this host enforces.
    pub local_rules: Vec<serde_json::Value>,
    /// The protocols and ports on which the host listens only at loopback addresses. Empty unless the request asks for the SSH ports.
    pub loopback_ports: BTreeSet<(u8, u16)>,
    /// The DNS servers on the host that may ask other servers than its resolvers. Empty unless the request is for a preview.
    pub recursive_resolvers: BTreeSet<String>,
    /// The ports on which the node listens, and which its rules keep open for the cluster.
    pub cluster_ports: Option<BTreeSet<u16>>,
    /// The time since the machine has booted.
    pub uptime: Duration,
}

impl ServicesReply {
    /// Builds the answer of this node. `None` if the node is busy with other such questions.
    pub async fn new(
        local: LocalConnections,
        drops: DropProblems,
        request: ServicesQuestion,
    ) -> Option<ServicesReply> {
        // A question directly after a write must not get the state before it.
        let enforcement = local.report.borrow().state;
        let is_behind = matches!(enforcement, EnforcementState::Enforcing | EnforcementState::WaitingForSync)
            && local.wait_reported(request.revision, ENFORCEMENT_WAIT).await.is_err();

        let permit = tokio::time::timeout(TIME_LIMIT, RUNNING.acquire()).await.ok()?.ok()?;
        let read = move || {
            let _permit = permit;
            ServicesReply::read(&local, &drops, &request, is_behind)
        };
        spawn_blocking(read).await.ok()
    }

    fn read(
        local: &LocalConnections,
        drops: &DropProblems,
        request: &ServicesQuestion,
        is_behind: bool,
    ) -> ServicesReply {
        let report = local.report.borrow().clone();
        let this_host =
            LocalHost { name: &local.node_name, report: &report, reader: local.registry.reader() };
        let mut state = this_host.state(local.registry.raft(), drops);
        state.policy_may_be_old |= is_behind;

        let mut problems = problems(&state);
        let inventory = inventory(local)
            .inspect_err(|error| problems.push(format!("cannot list its ports: {error}")))
            .ok();
        let mut services = inventory.as_ref().map(Inventory::services).unwrap_or_default();
        services.retain(|service| service.port != 0);

        ServicesReply {
            services,
            problems,
            open_interfaces: report.uncovered.iter().map(|interface| interface.name.clone()).collect(),
            ssh_ports: if request.ssh { host::ssh_ports().into_iter().collect() } else { Vec::new() },
            loopback_ports: if request.ssh {
                listeners::loopback_ports().unwrap_or_default()
            } else {
                BTreeSet::new()
            },
            recursive_resolvers: if request.preview { resolvers::recursive() } else { BTreeSet::new() },
            inventory: if request.inventory { inventory } else { None },
            cluster_ports: cluster_ports(&report, &local.always_open.borrow()),
            state: Some(state),
            uptime: Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default(),
            local_rules: local.registry.local_rules().encode(),
            coverage: if request.preview { this_host.coverage() } else { None },
            interfaces: if request.preview { host_state::interfaces() } else { Interfaces::new() },
        }
    }
}

/// The cluster's ports in the rules of the kernel. `None` if those rules may be from an earlier start of the node.
pub fn cluster_ports(report: &NodeReportStatus, always_open: &AlwaysOpen) -> Option<BTreeSet<u16>> {
    (report.state == EnforcementState::Enforcing).then(|| always_open.inbound.clone())
}

fn inventory(local: &LocalConnections) -> io::Result<Inventory> {
    inventory_in(own_network::read(local.registry.reader(), &local.node_name)?, &local.dns)
}

/// The listeners of this host, with its network. The call blocks.
pub fn inventory_in(network: HostNetwork, dns: &Names) -> io::Result<Inventory> {
    let listeners = listeners::read(&host::interfaces().unwrap_or_default(), |_| true)?;
    let mut inventory = Inventory::new(network, listeners, groups());
    inventory.followed = dns.followed();
    Ok(inventory.bounded())
}

/// The gaps in the protection as text, for `problems`. The gaps of interfaces and of IPv6 are left out, because they have fields of
/// their own.
pub fn problems(state: &HostState) -> Vec<String> {
    let gaps = state.gaps.iter().filter(|gap| !matches!(gap.kind, GapKind::Interface | GapKind::Ipv6));
    gaps.take(PROBLEMS_MAX).map(|gap| gap.message.clone()).collect()
}
