//! Finds what a host would open if it enforced the policy of another store, for example after a restore or a join.
//!
//! The two policies need not have any object in common, and the host can have another name in each. So only verdicts are compared.

use std::collections::BTreeSet;
use std::fmt;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::expiry::Time;
use appliance_resources::name_list::NAMED_MAX;
use appliance_resources::nat::Nat;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::WITH_PORTS;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Kind, PolicyType};

use crate::evaluator::{Area, Budget, ChangedVerdict, Changes, Dimension, Evaluator, changed_verdicts};
use crate::impact::{numbers, protocols};
pub use crate::replacement::PolicyOfHost;
use crate::stand_ins::StandIns;
use crate::tracer::Tracer;

/// If the new policy lacks more end times of rules and blocks than this, the result is unknown.
const END_TIMES_MAX: usize = 8;

/// Something that one policy closes and the other does not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Opening {
    /// The host has no endpoint.
    Protection,
    /// Connections that were denied.
    Connections {
        /// Their way through the host.
        way: Way,
        /// `22/tcp`, or `None` if no short list has them.
        ports: Option<String>,
    },
    /// A client that exceeds a rate limit is admitted.
    RateLimit,
    /// A blocked address is admitted.
    Blocks,
    /// The host has a port forward or masquerading that it did not have.
    Nat,
    /// More networks reach the ports of the cluster.
    ClusterPorts,
    /// The policies could not be compared completely.
    Unknown,
}

/// The way of a connection through a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// To the host.
    Incoming,
    /// From the host.
    Outgoing,
    /// Through the host.
    Forwarded,
}

/// What `after` opens, now or when a timed rule ends. The result is empty if it closes at least as much as `before`.
pub fn openings(
    before: PolicyOfHost<'_>,
    after: PolicyOfHost<'_>,
    network: &HostNetwork,
    now: Time,
) -> BTreeSet<Opening> {
    let names = StandIns::of(before.tracer, after.tracer);
    let mut budget = Budget::new(&|| true);

    // An opening lasts until something ends in the earlier policy. So the seconds around those ends stand for all other times.
    let earlier_ends = future_ends(before, now);
    let later_ends = future_ends(after, now);
    let lost_ends = Vec::from_iter(earlier_ends.difference(&later_ends));
    let around_ends = lost_ends.iter().take(END_TIMES_MAX).flat_map(|end| [Time(end.0 - 1), **end]);
    let last_end = earlier_ends.last().max(later_ends.last()).copied();

    for time in [now].into_iter().chain(last_end).chain(around_ends) {
        let earlier = State::new(before, names.as_ref(), network, time);
        let later = State::new(after, names.as_ref(), network, time);

        let found = BTreeSet::from_iter(compare(earlier, later, &mut budget));
        if !found.is_empty() {
            return found.iter().filter(|opening| !opening.is_implied_by(&found)).cloned().collect();
        }
    }

    let is_complete = budget.incomplete.is_empty() && lost_ends.len() <= END_TIMES_MAX;
    if is_complete { BTreeSet::new() } else { [Opening::Unknown].into() }
}

fn future_ends(policy: PolicyOfHost<'_>, now: Time) -> BTreeSet<Time> {
    let of_bans = policy.bans.iter().filter_map(|ban| ban.end);
    policy.tracer.objects().expiries().chain(of_bans).filter(|end| *end > now).collect()
}

/// What a host enforces at one time.
struct State {
    /// It has no blocks. They apply without an endpoint, and a comparison of their addresses is much faster than one of verdicts.
    evaluator: Evaluator,
    blocked: [Ranges; 2],
    cluster_clients: [Ranges; 2],
    nat: Vec<Nat>,
    is_protected: bool,
}

impl State {
    fn new(policy: PolicyOfHost<'_>, names: Option<&StandIns>, network: &HostNetwork, time: Time) -> State {
        let tracer = match names {
            Some(names) => names.replace_in(policy.tracer),
            None => policy.tracer.with_changes(Changes::new()),
        };
        let tracer = tracer.at(time).unwrap_or(tracer);
        let evaluator = tracer.evaluator_in(policy.node, network).with_all_forwarding();

        let blocked = Family::ALL.map(|family| {
            let bans = policy.bans.iter().filter(|ban| ban.end.is_none_or(|end| time < end));
            Ranges::new(evaluator.blocked(family).chain(bans.filter_map(|ban| family.range(&ban.net))))
        });
        let is_protected = tracer.of_kind(Kind::HostEndpoint).any(|object| {
            matches!(object, AnyResource::HostEndpoint(own) if own.spec.node == policy.node && !own.is_observed())
        });
        let effect = |nat| Nat { name: String::new(), end: None, ..nat };

        State {
            blocked,
            cluster_clients: Family::ALL.map(|family| evaluator.cluster_clients(family)),
            nat: tracer.own_nat_of(policy.node).into_iter().map(effect).collect(),
            is_protected,
            evaluator: evaluator.without_blocks(),
        }
    }
}

fn compare(before: State, after: State, budget: &mut Budget<'_>) -> Vec<Opening> {
    let covers =
        |all: &[Ranges; 2], part: &[Ranges; 2]| all.iter().zip(part).all(|(all, part)| all.covers(part));

    let mut found = Vec::new();
    if !covers(&after.blocked, &before.blocked) {
        found.push(Opening::Blocks);
    }
    if !covers(&before.cluster_clients, &after.cluster_clients) {
        found.push(Opening::ClusterPorts);
    }
    let is_known = |nat: &Nat| {
        before.nat.contains(nat) || before.nat.contains(&Nat { past_docker: true, ..nat.clone() })
    };
    if !after.nat.iter().all(is_known) {
        found.push(Opening::Nat);
    }
    if before.is_protected && !after.is_protected {
        found.push(Opening::Protection);
        return found;
    }

    let connections = allowed(&before.evaluator, &after.evaluator, budget);
    let over_limits = allowed(&before.evaluator.over_limits(), &after.evaluator.over_limits(), budget);
    if connections.is_empty() && !over_limits.is_empty() {
        found.push(Opening::RateLimit);
    }
    found.extend(connections);
    found
}

/// The connections that only `after` allows.
fn allowed(before: &Evaluator, after: &Evaluator, budget: &mut Budget<'_>) -> Vec<Opening> {
    let changes = changed_verdicts(before, after, budget);
    changes.iter().filter(|changed| changed.verdict == Verdict::Allow).map(Opening::of).collect()
}

impl Opening {
    fn of(changed: &ChangedVerdict) -> Opening {
        let way = match changed.direction {
            _ if changed.is_forwarded => Way::Forwarded,
            PolicyType::Ingress => Way::Incoming,
            PolicyType::Egress => Way::Outgoing,
        };
        Opening::Connections { way, ports: few_ports(&changed.packets()) }
    }

    /// Whether a more general entry says the same.
    fn is_implied_by(&self, all: &BTreeSet<Opening>) -> bool {
        match *self {
            Opening::Connections { way, ports: Some(_) } => {
                all.contains(&Opening::Connections { way, ports: None })
            }
            _ => false,
        }
    }
}

/// `80,443/tcp`, if the packets have one protocol and few ports.
fn few_ports(packets: &Area) -> Option<String> {
    let &[(protocol, last)] = packets.ranges(Dimension::Protocol)? else { return None };
    let ports = packets.ranges(Dimension::Port)?;
    if protocol != last || !WITH_PORTS.map(u128::from).contains(&protocol) || ports.len() > NAMED_MAX {
        return None;
    }

    let ports = Vec::from_iter(ports.iter().map(|(first, last)| numbers(*first, *last)));
    Some(format!("{}/{}", ports.join(","), protocols(protocol, protocol)))
}

/// The text is an item of a list that follows "would open".
impl fmt::Display for Opening {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Opening::Protection => formatter.write_str("all ports (no protection)"),
            Opening::Connections { way, ports } => {
                let way = match way {
                    Way::Incoming => "incoming",
                    Way::Outgoing => "outgoing",
                    Way::Forwarded => "forwarded",
                };
                match ports {
                    Some(ports) => write!(formatter, "more {way} traffic to {ports}"),
                    None => write!(formatter, "more {way} traffic"),
                }
            }
            Opening::RateLimit => formatter.write_str("access beyond a rate limit"),
            Opening::Blocks => formatter.write_str("access for blocked addresses"),
            Opening::Nat => formatter.write_str("another port forward or masquerading"),
            Opening::ClusterPorts => formatter.write_str("the cluster's ports to more networks"),
            Opening::Unknown => formatter.write_str("unknown ports (the rules cannot be compared)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::ReportedAddresses;
    use appliance_resources::blocks::ban::Ban;

    use super::*;
    use crate::evaluator::tests::objects;

    const NOW: &str = "2027-01-01T00:00:00Z";

    fn tracer(node: &str, text: &str) -> Tracer {
        let endpoint = format!("HostEndpoint | name: {node} | node: {node}, interfaceName: '*'");
        Tracer::new(objects(&text.replace("PROTECT", &endpoint)), &ReportedAddresses::default(), Vec::new())
    }

    /// The host has another name in each policy.
    fn opened(before: &str, after: &str, bans: [&[Ban]; 2]) -> String {
        let before = PolicyOfHost { tracer: &tracer("old", before), bans: bans[0], node: "old" };
        let after = PolicyOfHost { tracer: &tracer("new", after), bans: bans[1], node: "new" };

        let found = openings(before, after, &HostNetwork::default(), NOW.parse().unwrap());
        Vec::from_iter(found.iter().map(Opening::to_string)).join(", ")
    }

    /// Only the step from `closed` to `open` opens something.
    #[track_caller]
    fn check(closed: &str, open: &str, expected: &str) {
        assert_eq!(opened(closed, open, [&[]; 2]), expected);
        for (before, after) in [(open, closed), (open, open), (closed, closed)] {
            assert_eq!(opened(before, after, [&[]; 2]), "", "from {before} to {after}");
        }
    }

    fn allow(direction: &str, fields: &str) -> String {
        format!("PROTECT\nGlobalNetworkPolicy | name: p | {direction}: [{{action: Allow, {fields}}}]")
    }

    fn block(annotations: &str, nets: &str) -> String {
        let metadata =
            format!("name: b, labels: {{appliance/block: 'true'}}, annotations: {{{annotations}}}");
        format!("GlobalNetworkSet | {metadata} | nets: [{nets}]")
    }

    #[test]
    fn each_wider_rule_opens_the_host() {
        let web =
            |more: &str| allow("ingress", &format!("protocol: TCP, destination: {{ports: [80]}}, {more}"));
        let annotated = |annotation: &str| web(&format!("metadata: {{annotations: {{{annotation}}}}}"));
        let more_clients = "more incoming traffic to 80/tcp";

        check("PROTECT", "", "all ports (no protection)");
        check("PROTECT", &web(""), more_clients);
        check(&web("source: {nets: ['fd00::/64']}"), &web("source: {nets: ['fd00::/48']}"), more_clients);
        check(&annotated("appliance/expires: '2027-02-01T00:00:00Z'"), &web(""), more_clients);
        check(&annotated("appliance/limit: 6/minute"), &web(""), "access beyond a rate limit");
        check("PROTECT", &allow("egress", "destination: {domains: [example.org]}"), "more outgoing traffic");
    }

    #[test]
    fn what_applies_without_an_endpoint_counts_too() {
        let unblocked = "access for blocked addresses";
        let until = |day: &str| block(&format!("appliance/expires: '{day}T00:00:00Z'"), "192.0.2.1");

        check(&block("", "192.0.2.1, 'fd00::1'"), &block("", "192.0.2.1"), unblocked);
        check(&until("2027-03-01"), &until("2027-02-01"), unblocked);
        check(&until("2026-12-01"), "", "");
        check(
            "ClusterAccess | name: default | nets: [10.0.0.0/8]",
            "",
            "the cluster's ports to more networks",
        );
    }

    #[test]
    fn shortened_ban_is_found_among_many_new_ones() {
        let now: Time = NOW.parse().unwrap();
        let ban =
            |net: &str, seconds: u64| Ban { net: net.parse().unwrap(), end: Some(Time(now.0 + seconds)) };
        let mut later = Vec::from_iter((1..100).map(|seconds| ban("198.51.100.1/32", seconds)));
        later.push(ban("192.0.2.1/32", 1_000));

        assert_eq!(opened("", "", [&[ban("192.0.2.1/32", 900)], &later]), "");
        assert_eq!(opened("", "", [&[ban("192.0.2.1/32", 1_100)], &later]), "access for blocked addresses");
    }

    #[test]
    fn block_replaces_the_ban_of_its_address() {
        let bans = [Ban { net: "192.0.2.1/32".parse().unwrap(), end: None }];

        assert_eq!(opened("", &block("", "192.0.2.0/24"), [&bans, &[]]), "");
        assert_eq!(opened("", &block("", "192.0.2.2"), [&bans, &[]]), "access for blocked addresses");
    }
}
