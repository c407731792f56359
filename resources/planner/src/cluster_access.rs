//! Plans `cluster-access --from NETWORKS`, which limits who can connect to the API port and the peer port. The members always can. The
//! command stores the single ClusterAccess object, and `--from any` deletes it.

use std::collections::BTreeSet;

use appliance_resources::command::{ClusterPortsSpec, WarningReason};
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::kinds::cluster_access::{CLUSTER_ACCESS, ClusterAccessSpec};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::{AnyResource, ClusterAccess, Kind, Message, ResourceKey};
use ipnet::IpNet;

use crate::peers::Peers;
use crate::plan::{self, ObjectPlan};
use crate::source::{PlanError, Source};
use crate::text::{NAMED_MAX, command, first_names};

pub(crate) const VERB: &str = "cluster-access";

/// The value of `--from` that admits no network.
const MEMBERS: &str = "members";

/// The clients of the ports.
#[derive(Clone, Debug, PartialEq)]
pub enum ClusterClients {
    /// Everybody, as without the command.
    Anyone,
    /// The members, and these networks.
    Limited(BTreeSet<IpNet>),
}

impl ClusterClients {
    pub(crate) fn parse(spec: &ClusterPortsSpec) -> Result<ClusterClients, String> {
        let (members, nets): (Vec<_>, Vec<_>) =
            spec.from.iter().cloned().partition(|value| value.trim() == MEMBERS);
        if nets.is_empty() && members.is_empty() {
            return Err("--from is empty; write networks, `members` or `any`".to_owned());
        }
        if nets.is_empty() {
            return Ok(ClusterClients::Limited(BTreeSet::new()));
        }

        let peers = Peers::parse("--from", &nets)?;
        if peers.is_anywhere() {
            return Ok(ClusterClients::Anyone);
        }
        if !peers.has_only_addresses() {
            return Err("--from takes only addresses, networks, `members` or `any`; the hosts of the cluster need no entry".to_owned());
        }
        Ok(ClusterClients::Limited(peers.nets))
    }

    pub(crate) fn of(stored: &ClusterAccess) -> ClusterClients {
        ClusterClients::Limited(stored.spec.parsed_nets().into_iter().collect())
    }

    /// The words of the command.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let from = match self {
            ClusterClients::Anyone => "any".to_owned(),
            ClusterClients::Limited(nets) if nets.is_empty() => MEMBERS.to_owned(),
            ClusterClients::Limited(nets) => Vec::from_iter(nets.iter().map(net_text)).join(","),
        };
        vec![VERB.to_owned(), "--from".to_owned(), from]
    }

    pub(crate) fn plan(&self, source: &dyn Source) -> Result<ObjectPlan, PlanError> {
        let key = ResourceKey::global(Kind::ClusterAccess, CLUSTER_ACCESS);
        let stored = source.get(&key)?;
        let earlier = match &stored {
            Some(AnyResource::ClusterAccess(stored)) => ClusterClients::of(stored),
            _ => ClusterClients::Anyone,
        };

        let mut plan = ObjectPlan::default();
        match (self, &stored) {
            _ if *self == earlier => plan.depend_on(key, stored.as_ref()),
            (ClusterClients::Anyone, Some(stored)) => plan.delete(stored),
            (ClusterClients::Anyone, None) => {}
            (ClusterClients::Limited(nets), stored) => {
                check_relays(source, nets)?;
                warn_of_lost_networks(&earlier, nets, &mut plan);

                let metadata = plan::metadata(CLUSTER_ACCESS, stored.as_ref());
                let spec = ClusterAccessSpec { nets: nets.iter().map(net_text).collect() };
                plan.put(ClusterAccess { metadata, spec }.into(), stored.as_ref());
            }
        }

        plan.report(ResultLine::new(ResultAction::AdmitToCluster, self.describe(), plan.is_change()));
        Ok(plan)
    }

    fn describe(&self) -> String {
        match self {
            ClusterClients::Anyone => "anyone".to_owned(),
            ClusterClients::Limited(nets) if nets.is_empty() => "its own hosts only".to_owned(),
            ClusterClients::Limited(nets) => {
                format!("its own hosts and {}", first_names(nets.iter().map(net_text), NAMED_MAX))
            }
        }
    }
}

/// Refuses networks that would cut off a member behind a *relay*, such as a proxy or a load balancer. The hosts admit the addresses of
/// members automatically, but not that of a relay, because anybody can connect through it.
fn check_relays(source: &dyn Source, nets: &BTreeSet<IpNet>) -> Result<(), PlanError> {
    let mut relays = source.relays()?;
    relays.retain(|(_, relay)| !nets.iter().any(|net| net.contains(relay)));
    if relays.is_empty() {
        return Ok(());
    }

    let hosts = first_names(relays.iter().map(|(host, _)| host), NAMED_MAX);
    let needed = nets.iter().copied().chain(relays.iter().map(|(_, relay)| IpNet::from(*relay)));
    let why = Message::from(format!("this would cut off {hosts}, which the cluster sees only behind a proxy, a load balancer or a router. "))
        .then("To admit those addresses too: ")
        .then(command(ClusterClients::Limited(needed.collect()).arguments()));
    Err(PlanError::Unsafe(why))
}

/// Warns of the earlier networks that lose access, because a user may expect that the command adds to them.
fn warn_of_lost_networks(earlier: &ClusterClients, nets: &BTreeSet<IpNet>, plan: &mut ObjectPlan) {
    let ClusterClients::Limited(earlier) = earlier else { return };
    let lost = earlier.iter().filter(|earlier| !nets.iter().any(|net| net.contains(*earlier)));

    let lost = first_names(lost.map(net_text), NAMED_MAX);
    if !lost.is_empty() {
        plan.warn(
            WarningReason::Replaced,
            format!("the new networks replace the earlier ones, which had {lost}"),
        );
    }
}
