//! Finds what a host would open if it enforced the policy of another store, for example after a restore or a join.
//!
//! The two policies need not have any object in common. So they become a [`Replacement`], and the search of a plan compares their
//! verdicts. A host decides this while it boots, so the result must not depend on the interfaces, addresses and routes that it has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::blocks::ban::Ban;
use appliance_resources::expiry::Time;
use appliance_resources::name_list::NAMED_MAX;
use appliance_resources::nat::Nat;
use appliance_resources::network::{HostNetwork, Interface};
use appliance_resources::packet::TCP;
use appliance_resources::{AnyResource, HostEndpoint, ProtocolName, parse_net};

pub use crate::access::Way;
use crate::access::{Gains, Ports};
pub use crate::replacement::PolicyOfHost;
use crate::replacement::Replacement;
use crate::tracer::PreparedPolicy;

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

/// What `after` opens, now or when a timed rule ends. The result is empty if it closes at least as much as `before`.
pub fn openings(
    before: PolicyOfHost<'_>,
    after: PolicyOfHost<'_>,
    network: &HostNetwork,
    now: Time,
) -> BTreeSet<Opening> {
    let renamed = with_later_name(before, after, now);
    let before = PolicyOfHost { prepared: &renamed, node: after.node, bans: before.bans };
    let network = with_expected_addresses(network, [before, after]);

    let samples = SampleTimes::new(&future_ends(before, now), &future_ends(after, now), now);
    for time in samples.times {
        let at_time = [before, after].map(|policy| policy.prepared.at(time));
        let [earlier, later] = [(before, &at_time[0]), (after, &at_time[1])].map(|(policy, prepared)| {
            State::new(prepared.as_ref().unwrap_or(policy.prepared), policy.bans, policy.node, time)
        });

        let found = compare(&earlier, &later, after.node, &network);
        if !found.is_empty() {
            return found;
        }
    }

    if samples.is_complete { BTreeSet::new() } else { [Opening::Unknown].into() }
}

/// Whether `after` may take SSH from a client that is not blocked, now or when a timed rule ends. That is what the opposite step would
/// open at the SSH ports. A comparison that reaches a limit counts as a loss.
///
/// `find_ports` searches for the SSH server. It is called only if `protect` has not recorded its ports in `before`.
pub fn narrows_ssh(
    before: PolicyOfHost<'_>,
    after: PolicyOfHost<'_>,
    network: &HostNetwork,
    now: Time,
    find_ports: impl FnOnce() -> BTreeSet<u16>,
) -> bool {
    let mut ssh_ports = before.prepared.ssh_of(before.node).ports;
    if ssh_ports.is_empty() {
        ssh_ports = &find_ports() | &after.prepared.ssh_of(after.node).ports;
    }

    let renamed = with_later_name(before, after, now);
    let before = PolicyOfHost { prepared: &renamed, node: after.node, bans: before.bans };
    let network = with_expected_addresses(network, [before, after]);

    let loses_ssh_at = |time: Time| {
        let earlier = before.prepared.at(time);
        let later = after.prepared.at(time);
        let opposite =
            [later.as_ref().unwrap_or(after.prepared), earlier.as_ref().unwrap_or(before.prepared)];
        let losses = Gains::at_tcp_ports(opposite, after.node, &network, &ssh_ports);

        let mut incoming =
            losses.ports().filter(|(way, _)| *way == Way::Incoming).flat_map(|(_, ports)| ports);
        losses.is_incomplete || incoming.any(|ports| ssh_ports.iter().any(|port| ports.contains(TCP, *port)))
    };

    let ends = |policy| future_ends_at_ports(policy, &ssh_ports, now);
    let samples = SampleTimes::new(&ends(after), &ends(before), now);
    !samples.is_complete || samples.times.into_iter().any(loses_ssh_at)
}

/// The ends of the host's NAT, and of its policies that have a rule for one of these ports.
fn future_ends_at_ports(policy: PolicyOfHost<'_>, ports: &BTreeSet<u16>, now: Time) -> BTreeSet<Time> {
    let ports = Ranges::of(ports.iter().copied());
    let evaluator = policy.prepared.evaluator_of(policy.node);
    let at_ports =
        evaluator.all_rules().filter(|placed| ports.overlaps(&Ranges::new([placed.rule.port_span()])));
    let keys = BTreeSet::from_iter(at_ports.map(|placed| placed.policy));

    let of_rules =
        keys.into_iter().filter_map(|key| policy.prepared.object(key)).flat_map(AnyResource::expiries);
    let of_nat = policy.prepared.own_nat_of(policy.node).into_iter().filter_map(|nat| nat.end);
    of_rules.chain(of_nat).filter(|end| *end > now).collect()
}

/// The objects of `before`, for the host with its name in `after`. The bans are left out, because a replacement has only those of one moment.
fn with_later_name(before: PolicyOfHost<'_>, after: PolicyOfHost<'_>, now: Time) -> PreparedPolicy {
    let [earlier, later] = [before, after].map(|policy| PolicyOfHost { bans: &[], ..policy });

    after.prepared.with_changes(Replacement::new(earlier, later, now).before)
}

/// Adds an interface for each endpoint that names only addresses, if the host has none of them yet.
fn with_expected_addresses(present: &HostNetwork, policies: [PolicyOfHost<'_>; 2]) -> HostNetwork {
    let mut network = present.clone();
    for HostEndpoint { spec, .. } in
        policies.iter().flat_map(|policy| endpoints(policy.prepared, policy.node))
    {
        let addresses = Vec::from_iter(spec.expected_ips.iter().filter_map(|text| parse_net(text)));
        let is_missing = addresses.iter().all(|net| network.interface_with(net.addr()).is_none());

        if spec.interface_name.is_empty()
            && is_missing
            && let Some(first) = addresses.first()
        {
            network.interfaces.insert(first.to_string(), Interface { addresses, ..Interface::default() });
        }
    }
    network
}

fn endpoints<'a>(policy: &'a PreparedPolicy, node: &'a str) -> impl Iterator<Item = &'a HostEndpoint> {
    policy.objects().host_endpoints_of(node).map(|(_, endpoint)| endpoint)
}

/// The times at which two policies are compared.
struct SampleTimes {
    times: Vec<Time>,
    /// Whether these times stand for all others.
    is_complete: bool,
}

impl SampleTimes {
    /// Chooses the times from the moments at which timed rules and blocks end in each policy.
    ///
    /// Whatever the later policy opens, it does so until something ends in the earlier one. So the seconds around the ends that only the
    /// earlier policy has stand for all other times.
    fn new(earlier_ends: &BTreeSet<Time>, later_ends: &BTreeSet<Time>, now: Time) -> SampleTimes {
        let lost_ends = Vec::from_iter(earlier_ends.difference(later_ends));
        let around_ends = lost_ends.iter().take(END_TIMES_MAX).flat_map(|end| [Time(end.0 - 1), **end]);
        let last_end = earlier_ends.last().max(later_ends.last()).copied();

        SampleTimes {
            times: [now].into_iter().chain(last_end).chain(around_ends).collect(),
            is_complete: lost_ends.len() <= END_TIMES_MAX,
        }
    }
}

/// The times after `now` at which a timed rule, a block or a ban ends.
fn future_ends(policy: PolicyOfHost<'_>, now: Time) -> BTreeSet<Time> {
    let of_bans = policy.bans.iter().filter_map(|ban| ban.end);
    policy.prepared.objects().expiries().chain(of_bans).filter(|end| *end > now).collect()
}

/// What a host enforces at one time.
///
/// Blocks, the clients of the cluster's ports and NAT are compared directly. They apply without an endpoint, and they count even if
/// no cell shows them yet, as when a rule denies a blocked address too, or when no route leads to the target of a forward.
struct State<'a> {
    policy: &'a PreparedPolicy,
    /// This and `cluster_clients` have one entry for each IP version.
    blocked: [Ranges; 2],
    cluster_clients: [Ranges; 2],
    nat: Vec<Nat>,
    is_protected: bool,
}

impl<'a> State<'a> {
    fn new(policy: &'a PreparedPolicy, bans: &[Ban], node: &str, time: Time) -> State<'a> {
        let evaluator = policy.evaluator_of(node);
        let blocked = Family::ALL.map(|family| {
            let bans = bans.iter().filter(|ban| ban.end.is_none_or(|end| time < end));
            Ranges::new(evaluator.blocked(family).chain(bans.filter_map(|ban| family.range(&ban.net))))
        });
        // Two NATs count as equal if they differ only in their names and their ends.
        let effect = |nat| Nat { name: String::new(), end: None, ..nat };

        State {
            policy,
            blocked,
            cluster_clients: Family::ALL.map(|family| evaluator.cluster_clients(family)),
            nat: policy.own_nat_of(node).into_iter().map(effect).collect(),
            is_protected: endpoints(policy, node).any(|endpoint| !endpoint.is_observed()),
        }
    }
}

/// What `after` opens at one time.
fn compare(before: &State<'_>, after: &State<'_>, node: &str, network: &HostNetwork) -> BTreeSet<Opening> {
    let covers =
        |all: &[Ranges; 2], part: &[Ranges; 2]| all.iter().zip(part).all(|(all, part)| all.covers(part));

    let mut found = BTreeSet::new();
    if !covers(&after.blocked, &before.blocked) {
        found.insert(Opening::Blocks);
    }
    if !covers(&before.cluster_clients, &after.cluster_clients) {
        found.insert(Opening::ClusterPorts);
    }

    // A NAT that only loses `past_docker` opens nothing.
    let is_known = |nat: &Nat| {
        before.nat.contains(nat) || before.nat.contains(&Nat { past_docker: true, ..nat.clone() })
    };
    if !after.nat.iter().all(is_known) {
        found.insert(Opening::Nat);
    }

    if before.is_protected && !after.is_protected {
        found.insert(Opening::Protection);
        return found;
    }

    let gains = Gains::new([before.policy, after.policy], node, network);
    let connections = gains.ports().map(|(way, ports)| Opening::connections(way, &ports));
    let connections = Vec::from_iter(connections.flatten());
    if connections.is_empty() && gains.lifts_limit {
        found.insert(Opening::RateLimit);
    }
    found.extend(connections);

    if found.is_empty() && gains.is_incomplete {
        found.insert(Opening::Unknown);
    }
    found
}

impl Opening {
    /// One entry such as `80,443/tcp` for each protocol, or a single one without ports if a list would be long.
    fn connections(way: Way, ports: &[Ports]) -> Vec<Opening> {
        let mut by_protocol: BTreeMap<u8, Vec<String>> = BTreeMap::new();
        for ports in ports {
            let (protocol, text) = match *ports {
                Ports::Range { protocol, first, last } if first == last => (protocol, first.to_string()),
                Ports::Range { protocol, first, last } if (first, last) != (1, u16::MAX) => {
                    (protocol, format!("{first}-{last}"))
                }
                _ => return vec![Opening::Connections { way, ports: None }],
            };
            by_protocol.entry(protocol).or_default().push(text);
        }

        if by_protocol.values().any(|ranges| ranges.len() > NAMED_MAX) {
            return vec![Opening::Connections { way, ports: None }];
        }

        let lists = by_protocol.into_iter().map(|(protocol, ranges)| {
            let name = ProtocolName::ALL.iter().find(|name| name.number() == protocol)?;
            Some(format!("{}/{}", ranges.join(","), name.as_str().to_lowercase()))
        });
        lists.map(|ports| Opening::Connections { way, ports }).collect()
    }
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

    use super::*;
    use crate::evaluator::tests::objects;

    const NOW: &str = "2027-01-01T00:00:00Z";

    fn policy(node: &str, text: &str) -> PreparedPolicy {
        let endpoint = format!("HostEndpoint | name: {node} | node: {node}, interfaceName: '*'");
        PreparedPolicy::new(
            objects(&text.replace("PROTECT", &endpoint).replace("HOST", node)),
            &ReportedAddresses::default(),
            Vec::new(),
        )
    }

    /// The host has another name in each policy.
    fn opened(before: &str, after: &str, bans: [&[Ban]; 2]) -> String {
        let before = PolicyOfHost { prepared: &policy("old", before), bans: bans[0], node: "old" };
        let after = PolicyOfHost { prepared: &policy("new", after), bans: bans[1], node: "new" };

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
    fn what_the_host_lacks_while_it_boots_counts_too() {
        let web = |fields: &str| allow("ingress", &format!("protocol: TCP, {fields}"));
        let more_clients = "more incoming traffic to 80/tcp";

        check("PROTECT", &web("source: {interfaces: ['wg*']}, destination: {ports: [80]}"), more_clients);
        check("PROTECT", &web("destination: {ports: [80], nets: [198.51.100.7/32]}"), more_clients);
        check("PROTECT", &web("destination: {ports: [80]}, source: {nets: ['fe80::/10']}"), more_clients);

        let by_address = "HostEndpoint | name: floating | node: HOST, expectedIPs: [198.51.100.7]";
        let on_card = "HostEndpoint | name: card | node: HOST, interfaceName: eth0";
        check(&format!("{on_card}\n{by_address}"), on_card, "more incoming traffic, more outgoing traffic");

        let protected = |label: &str| {
            format!(
                "HostEndpoint | name: p, labels: {{appliance/protected: 'true', {label}}} | node: HOST, interfaceName: '*'"
            )
        };
        check(&protected("appliance/guests: filtered"), &protected(""), "more forwarded traffic");
    }

    #[test]
    fn port_opens_if_it_is_no_longer_forwarded_to_a_closed_one() {
        let open = allow("ingress", "protocol: TCP, destination: {ports: [80], nets: [10.0.0.1/32]}")
            .replace(
                "PROTECT",
                "HostEndpoint | name: e | node: HOST, interfaceName: eth0, expectedIPs: [10.0.0.1]",
            );
        let forward = "NatPolicy | name: web | selector: all(), portForward: {port: 80, toPort: 81}";

        assert_eq!(opened(&format!("{open}\n{forward}"), &open, [&[]; 2]), "more incoming traffic to 80/tcp");
    }

    #[test]
    fn untracked_rule_opens_the_host_for_packets_without_a_reply() {
        let untracked = |ingress: &str, egress: &str| {
            format!(
                "PROTECT\nGlobalNetworkPolicy | name: u | doNotTrack: true, applyOnForward: true, ingress: [{ingress}], egress: [{egress}]"
            )
            .replace("PROTECT", "HostEndpoint | name: e | node: HOST, interfaceName: eth0")
        };
        let syslog = "{action: Allow, protocol: UDP, destination: {ports: [514]}}";
        let replies = "{action: Allow, protocol: UDP, source: {ports: [514]}, destination: {ports: [999]}}";
        let redirects = "{action: Allow, protocol: ICMP, icmp: {type: 5}}";

        check(&untracked("", ""), &untracked(syslog, ""), "more incoming traffic to 514/udp");
        check(&untracked("", ""), &untracked(redirects, ""), "more incoming traffic");
        assert!(
            opened(&untracked(syslog, ""), &untracked(syslog, replies), [&[]; 2])
                .contains("incoming traffic to 514/udp")
        );
    }

    #[test]
    fn large_policy_that_closes_more_opens_nothing() {
        let policy = |name: String, rule: String| {
            format!("GlobalNetworkPolicy | name: {name} | ingress: [{{{rule}}}]\n")
        };
        let client = |at: u16| format!("source: {{nets: [10.{}.{}.1/32]}}", at / 256, at % 256);
        let allow = |at: u16| {
            policy(
                format!("p{at}"),
                format!(
                    "action: Allow, protocol: TCP, {}, destination: {{ports: [{}]}}",
                    client(at),
                    1_000 + 2 * at
                ),
            )
        };
        let deny = |at: u16| policy(format!("d{at}"), format!("action: Deny, {}", client(at)));
        let list =
            Vec::from_iter((0..20_000).map(|at| format!("11.{}.{}.0/25", at / 256, at % 256))).join(", ");

        let open = format!(
            "PROTECT\nGlobalNetworkSet | name: list, labels: {{listed: 'true'}} | nets: [{list}]\n{}{}",
            policy("q".to_owned(), "action: Allow, source: {selector: has(listed)}".to_owned()),
            String::from_iter((0..1_000).map(allow)),
        );
        let closed = open.clone() + &String::from_iter((0..1_000).map(deny));
        assert_eq!(opened(&open, &closed, [&[]; 2]), "");
        assert!(!narrows(&open, &closed), "SSH is a failsafe port");

        // With other settings, each packet can have another verdict.
        let closed = closed + "FelixConfiguration | name: default | failsafeInboundHostPorts: []";
        assert_eq!(opened(&open, &closed, [&[]; 2]), "");
        assert!(narrows(&open, &closed));
    }

    fn narrows(before: &str, after: &str) -> bool {
        narrows_port(22, before, after)
    }

    fn narrows_port(ssh_port: u16, before: &str, after: &str) -> bool {
        let before = PolicyOfHost { prepared: &policy("old", before), bans: &[], node: "old" };
        let after = PolicyOfHost { prepared: &policy("new", after), bans: &[], node: "new" };

        narrows_ssh(before, after, &HostNetwork::default(), NOW.parse().unwrap(), || [ssh_port].into())
    }

    const NO_FAILSAFE: &str = "FelixConfiguration | name: default | failsafeInboundHostPorts: []";

    /// A policy in which only a rule with these fields opens SSH.
    fn ssh_rule(fields: &str) -> String {
        let rule = allow("ingress", &format!("protocol: TCP, destination: {{ports: [22]}}, {fields}"));
        format!("{rule}\n{NO_FAILSAFE}")
    }

    #[test]
    fn each_narrower_rule_for_ssh_is_found() {
        for (wide, narrow) in [
            ("PROTECT".to_owned(), ssh_rule("source: {nets: [10.0.0.0/8]}")),
            (ssh_rule("source: {nets: ['fd00::/48']}"), ssh_rule("source: {nets: ['fd00::/64']}")),
            (ssh_rule(""), ssh_rule("source: {interfaces: ['wg*']}")),
            (ssh_rule(""), ssh_rule("metadata: {annotations: {appliance/expires: '2027-02-01T00:00:00Z'}}")),
        ] {
            assert!(narrows(&wide, &narrow), "from {wide} to {narrow}");
            assert!(!narrows(&narrow, &wide), "from {narrow} to {wide}");
            assert!(!narrows(&narrow, &narrow), "{narrow}");
        }
    }

    #[test]
    fn ssh_has_the_port_that_the_host_finds() {
        let open = allow("ingress", "protocol: TCP, destination: {ports: [2222]}");

        assert!(narrows_port(2222, &open, "PROTECT"));
        assert!(!narrows_port(22, &open, "PROTECT"));
    }

    #[test]
    fn many_ends_that_cannot_concern_ssh_do_not_narrow_it() {
        let timed = |day: u8| {
            let end = format!("appliance/expires: '2027-02-{day}T00:00:00Z'");
            let rule = |port: u16| {
                format!(
                    "{{action: Allow, protocol: TCP, destination: {{ports: [{port}]}}, metadata: {{annotations: {{{end}}}}}}}"
                )
            };

            [
                block(&end, &format!("192.0.2.{day}")).replace("name: b", &format!("name: b{day}")),
                format!("GlobalNetworkPolicy | name: web{day} | ingress: [{}]", rule(80)),
                format!(
                    "GlobalNetworkPolicy | name: other{day} | selector: has(other), ingress: [{}]",
                    rule(22)
                ),
            ]
        };
        let objects = Vec::from_iter((10..25).flat_map(timed)).join("\n");

        assert!(!narrows(&ssh_rule(""), &format!("{}\n{objects}", ssh_rule(""))));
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
