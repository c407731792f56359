//! Finds the hosts at which a change of policy denies a client of SSH that was allowed.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::packet::TCP;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, PolicyType, ResourceKey};

use crate::evaluator::{Area, Budget, Dimension};
use crate::stand_ins::StandIns;
use crate::tracer::{Comparison, Tracer};

/// The SSH server of a host.
#[derive(Debug, Default)]
pub struct SshServer {
    /// Its ports, before or after the change.
    pub ports: BTreeSet<u16>,
    /// Whether one of them is not open to everybody afterwards, whatever the rules say.
    pub depends_on_rules: bool,
}

/// The names of these hosts. If the comparison reaches its limit, a host counts unless no rule can close its ports.
pub fn hosts(
    before: &Tracer,
    after: &Tracer,
    servers: &BTreeMap<String, SshServer>,
    may_continue: &dyn Fn() -> bool,
) -> BTreeSet<String> {
    let replaced =
        StandIns::of(before, after).map(|names| (names.replace_in(before), names.replace_in(after)));
    let (before, after) = replaced.as_ref().map_or((before, after), |(before, after)| (before, after));
    let server_at = |endpoint: &ResourceKey| {
        let stored = after.objects().get(endpoint).or_else(|| before.objects().get(endpoint));
        let AnyResource::HostEndpoint(endpoint) = stored? else { return None };
        servers.get_key_value(&endpoint.spec.node)
    };
    let (mut narrowed, mut budget) = (BTreeSet::new(), Budget::new(may_continue));
    for changed in Comparison::new(before, after).changed_verdicts(&mut budget) {
        let is_closed = changed.verdict == Verdict::Deny
            && changed.direction == PolicyType::Ingress
            && !changed.is_forwarded;
        let Some((host, server)) = server_at(&changed.endpoint) else { continue };
        if is_closed && !narrowed.contains(host) && has_port(&changed.packets(), &server.ports) {
            narrowed.insert(host.clone());
        }
    }
    for (host, server) in budget.incomplete.iter().filter_map(server_at) {
        if server.depends_on_rules {
            narrowed.insert(host.clone());
        }
    }
    narrowed
}

fn has_port(packets: &Area, ports: &BTreeSet<u16>) -> bool {
    packets.contains(Dimension::Protocol, TCP.into())
        && ports.iter().any(|port| packets.contains(Dimension::Port, (*port).into()))
}
