//! Compares three judges of whether random policies open a host: the search for changed verdicts, the plan and the history guard.
//!
//! The first one judges each endpoint alone, in any network and without NAT. A plan has only the packets of the present network. So each
//! test says where two judges must agree, and the evaluator decides whether a packet really begins to pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::expiry::Time;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::{ConnectionState, Packet, Path, TransportMessage};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Kind, PolicyType, ReportedAddresses, Unknown};
use serde_json::json;

use super::changed_verdicts::{Budget, ChangedVerdict, changed_verdicts};
use super::stand_ins::StandIns;
use crate::access::{AccessChange, ChangeScope, ChangedRow, Connection, Way};
use crate::evaluator::tests::objects;
use crate::evaluator::tests::random::RandomPolicy;
use crate::evaluator::{Area, Changes, Dimension, Evaluator, Passage};
use crate::openings::{Opening, openings};
use crate::replacement::{PolicyOfHost, Replacement};
use crate::tracer::{Member, PreparedPolicy};

/// Each seed takes about half a second. After a change of a search, try some hundreds.
const SEEDS: u32 = 20;

const NOW: Time = Time(1_800_000_000);

/// The addresses of the host, and its peers with their interfaces.
const ENDS: [(&str, Option<&str>); 11] = [
    ("10.0.0.1", None),
    ("10.0.0.6", None),
    ("fd00::1", None),
    ("10.0.0.2", Some("eth0")),
    ("10.0.0.3", Some("eth0")),
    ("192.0.2.9", Some("eth0")),
    ("fd00::9", Some("eth0")),
    ("10.0.0.4", Some("eth1")),
    ("fd01::9", Some("eth1")),
    ("10.0.0.5", Some("cali1")),
    ("172.17.0.2", Some("docker0")),
];

/// The interfaces of [`ENDS`], and some that the host can get later.
const INTERFACES: [&str; 7] = ["eth0", "eth1", "cali1", "docker0", "virbr0", "wg0", "other"];

/// Objects with the features that [`RandomPolicy`] lacks. Each has some variants for its `?`, and can also be missing.
const FEATURES: [(&str, &[&str]); 10] = [
    (
        "HostEndpoint | name: protected-h1, labels: {appliance/protected: 'true', ?} | node: h1, interfaceName: '*'",
        &["role: a", "appliance/guests: filtered", "appliance/forward: closed", "appliance/observe: 'true'"],
    ),
    (
        "NatPolicy | name: nat | selector: appliance/host == 'h1', ?",
        &[
            "portForward: {port: 80, toAddress: 10.0.0.4, toPort: 82}",
            "from: [10.0.0.2/32], portForward: {port: 84, toPort: 81}",
            "from: [10.0.0.4/32], masquerade: {outOn: [eth0]}",
        ],
    ),
    (
        "GlobalNetworkSet | name: b, labels: {appliance/block: 'true'}, annotations: {appliance/only-on: h1} | nets: [?]",
        &["10.0.0.2", "10.0.0.2/31", "'fd00::9'"],
    ),
    ("ClusterAccess | name: default | nets: [?]", &["10.0.0.0/30", "10.0.0.0/8"]),
    (
        "FelixConfiguration | name: node.h1 | ?",
        &[
            "failsafeInboundHostPorts: [{protocol: TCP, port: 22, interface: wg0}]",
            "failsafeInboundHostPorts: [{protocol: TCP, port: 22}]",
            "failsafeOutboundHostPorts: [{protocol: UDP, port: 53}]",
            "ipv6Support: false",
        ],
    ),
    (
        "GlobalNetworkPolicy | name: limit | order: 0, ingress: [{action: Allow, protocol: TCP, destination: {ports: [22, 90]}, ?}]",
        &["metadata: {annotations: {appliance/limit: 6/minute}}", "source: {}"],
    ),
    (
        "GlobalNetworkPolicy | name: names | order: 0, egress: [{action: Allow, destination: {domains: [?]}}]",
        &["a.example.org", "'*.example.org'", "example.com"],
    ),
    (
        "GlobalNetworkPolicy | name: links | order: 0, applyOnForward: true, ingress: [{action: ?}]",
        &[
            "Allow, source: {interfaces: ['wg*']}",
            "Deny, source: {interfaces: [eth1]}",
            "Allow, source: {interfaces: [eth1]}, destination: {interfaces: [eth0]}",
        ],
    ),
    (
        "GlobalNetworkPolicy | name: ipv6 | order: 0, ingress: [{action: ?}]",
        &[
            "Allow, source: {nets: ['fd00::/64']}",
            "Deny, ipVersion: 6",
            "Allow, destination: {nets: ['fd02::1/128']}",
            "Allow, source: {nets: ['fe80::/10']}",
        ],
    ),
    ("Profile | name: p | ?", &["ingress: [{action: Allow}], egress: [{action: Allow}]"]),
];

/// One host before and after the replacement of its policy.
struct Case {
    policies: [PreparedPolicy; 2],
    names: [&'static str; 2],
}

impl Case {
    fn new(seed: u32) -> Case {
        let mut random = RandomPolicy::new(seed);
        let feature = |random: &mut RandomPolicy, (text, variants): (&str, &[&'static str])| {
            let object = objects(&text.replace('?', random.pick(variants))).remove(0);
            assert_eq!(object.validate(), Ok(()), "{text}");
            (object.key(), (random.below(2) == 0).then_some(object))
        };

        let cluster = random.cluster();
        let mut before =
            Changes::from_iter(cluster.iter().map(|object| (object.key(), Some(object.clone()))));
        before.extend(FEATURES.map(|choices| feature(&mut random, choices)));
        if seed.is_multiple_of(3) {
            before.retain(|key, _| {
                key.kind != Kind::HostEndpoint || !["all", "e1"].contains(&key.name.as_str())
            });
        }

        let mut after = before.clone();
        if random.below(2) == 0 {
            after.extend(random.changes(&cluster));
        } else {
            let choices = FEATURES[random.below(FEATURES.len())];
            after.extend([feature(&mut random, choices)]);
        }

        // With untracked policy, each search takes ten times as long.
        if seed % 8 != 7 {
            for object in before.values_mut().chain(after.values_mut()) {
                object.take_if(|object| object.policy().is_some_and(|spec| spec.do_not_track));
            }
        }

        let names = ["h1", random.pick(&["h1", "h9"])];
        Case { policies: [policy(before, names[0]), policy(after, names[1])], names }
    }

    fn policies(&self) -> [PolicyOfHost<'_>; 2] {
        [0, 1].map(|state| PolicyOfHost {
            prepared: &self.policies[state],
            bans: &[],
            node: self.names[state],
        })
    }

    fn openings(&self) -> BTreeSet<Opening> {
        let [before, after] = self.policies();
        openings(before, after, &network(), NOW)
    }

    fn plan(&self) -> Vec<ChangedRow> {
        let [earlier, later] = self.policies();
        let Replacement { before, after } = Replacement::new(earlier, later, NOW);
        let before = later.prepared.with_changes(before);

        let scope = ChangeScope { hosts: Some([later.node.to_owned()].into()), ..ChangeScope::default() };
        let change = AccessChange::new(&before, &before.with_changes(after), &scope, &|| true);
        change.groups.into_iter().flat_map(|group| group.rows).collect()
    }

    /// The host in each state, with addresses for DNS names and without blocks. It forwards everything.
    fn evaluators(&self) -> [Evaluator; 2] {
        let names = StandIns::of(&self.policies[0], &self.policies[1]);

        self.policies().map(|PolicyOfHost { prepared: policy, node, .. }| {
            let replaced = names.as_ref().map(|names| names.replace_in(policy));
            replaced.as_ref().unwrap_or(policy).evaluator_in(node, &network()).without_blocks()
        })
    }

    /// Whether a packet of the present network passes only in the later state, after NAT and routing.
    fn gains(&self, sent: &Packet) -> bool {
        let [passed, passes] = self.policies().map(|PolicyOfHost { prepared: policy, node, .. }| {
            let packet = match Connection::of(sent).arriving {
                Some(interface) => {
                    let (client, server) = (sent.source.ip(), sent.destination.ip());
                    policy
                        .network(node)
                        .unwrap()
                        .receive(interface, message(sent), client, server)
                        .packets
                        .remove(0)
                }
                None => sent.clone(),
            };
            policy.evaluator(node).passage(&packet) > Passage::Closed
        });
        passes && !passed
    }
}

#[test]
fn guard_and_plan_agree_with_the_search_for_changed_verdicts() {
    let mut opened = 0;

    for seed in 0..SEEDS {
        println!("seed {seed}");
        let case = Case::new(seed);
        let found = case.openings();
        let plan = case.plan();
        assert!(!found.contains(&Opening::Unknown));

        let evaluators = case.evaluators();
        let allowed = newly_allowed(&evaluators);
        for changed in &allowed {
            check_guard(changed, &evaluators, &found);
        }

        let samples = allowed.iter().map(|changed| sample(changed, &Path::Loopback));
        let kind = |packet: &Packet| {
            (packet.protocol, packet.destination.port(), packet.source.port(), packet.source.is_ipv4())
        };
        for sample in BTreeMap::from_iter(samples.map(|packet| (kind(&packet), packet))).values() {
            check_plan(sample, &case, &plan);
        }

        let over_limits = newly_allowed(&case.evaluators().map(Evaluator::over_limits));
        let lifts_limit = over_limits.iter().any(|changed| !changed.is_forwarded);
        let plan_opens = plan.iter().any(|row| !row.gained.is_nobody());
        assert!(!found.is_empty() || !(lifts_limit || plan_opens), "the guard misses an opening");

        let has_reason = plan_opens || !allowed.is_empty() || !over_limits.is_empty();
        let is_of_search = |one: &Opening| matches!(one, Opening::Connections { .. } | Opening::RateLimit);
        assert!(has_reason || !found.iter().any(is_of_search), "only the guard finds {found:?}");

        opened += u32::from(!found.is_empty());
    }
    assert!((SEEDS / 5..SEEDS * 4 / 5).contains(&opened), "{opened} seeds open the host");
}

/// The guard must report the way of a change. Half of a forwarded path counts only if a whole path opens.
fn check_guard(changed: &ChangedVerdict, [before, after]: &[Evaluator; 2], found: &BTreeSet<Opening>) {
    let is_incoming =
        (changed.direction == PolicyType::Ingress) == (changed.endpoint.kind == Kind::HostEndpoint);
    let way = match (changed.is_forwarded, is_incoming) {
        (true, _) => Way::Forwarded,
        (false, true) => Way::Incoming,
        (false, false) => Way::Outgoing,
    };

    let paths =
        INTERFACES.into_iter().flat_map(|from| INTERFACES.map(|to| Path::between(Some(from), Some(to))));
    let mut forwarded = paths.map(|path| sample(changed, &path));
    if way == Way::Forwarded && !forwarded.any(|packet| before.passage(&packet) < after.passage(&packet)) {
        return;
    }

    let has_way = |opening: &Opening| matches!(opening, Opening::Connections { way: own, .. } if *own == way);
    assert!(found.contains(&Opening::Protection) || found.iter().any(has_way), "{found:?} lacks {changed:?}");
}

/// The plan must have each packet of the present network that gains access with the protocol and the ports of the sample.
fn check_plan(sample: &Packet, case: &Case, plan: &[ChangedRow]) {
    if sample.connection != ConnectionState::New {
        return;
    }

    let ends = ENDS.map(|(address, interface)| (address.parse::<IpAddr>().unwrap(), interface));
    let ends = || ends.into_iter().filter(|(address, _)| address.is_ipv4() == sample.source.is_ipv4());
    for ((client, from), (server, to)) in ends().flat_map(|client| ends().map(move |server| (client, server)))
    {
        let server = (server, sample.destination.port()).into();
        let packet = message(sample).first_packet(Path::between(from, to), client, server);
        if from == to || !case.gains(&packet) {
            continue;
        }

        let connection = Connection::of(&packet);
        let mut rows = plan.iter().filter(|row| row.target.may_contain(&connection));
        assert!(rows.any(|row| connection.is_with(&row.gained) != Some(false)), "no row has {packet:?}");
    }
}

fn newly_allowed([before, after]: &[Evaluator; 2]) -> Vec<ChangedVerdict> {
    let mut changes = changed_verdicts(before, after, &mut Budget::new(&|| true));
    changes.retain(|changed| changed.verdict == Verdict::Allow);
    changes
}

/// One packet of a change. A field without a condition gets its lowest valid value.
fn sample(changed: &ChangedVerdict, path: &Path) -> Packet {
    let lowest = |area: Area, field| {
        let limits = area.limits(field);
        if area.ranges(field).is_some() { area } else { area.with(field, [limits]) }
    };

    Dimension::ALL.into_iter().fold(changed.packets(), lowest).first_packet(path)
}

fn message(packet: &Packet) -> TransportMessage {
    let Packet { protocol, source, destination, icmp, .. } = *packet;
    TransportMessage { protocol, source_port: source.port(), port: destination.port(), icmp }
}

/// The objects are written for a host with the name `h1`.
fn policy(objects: Changes, name: &str) -> PreparedPolicy {
    let rename = |object: AnyResource| {
        let text = object.to_value().to_string().replace("h1", name).replace(&format!("et{name}"), "eth1");
        AnyResource::from_value(serde_json::from_str(&text).unwrap(), Unknown::Refuse).unwrap()
    };

    let always_open = AlwaysOpen::for_node([6443].into(), [].into());
    let member = Member { name: name.to_owned(), network: network(), always_open, ..Member::default() };
    PreparedPolicy::new(
        objects.into_values().flatten().map(rename).collect(),
        &ReportedAddresses::default(),
        vec![member],
    )
}

/// A router with a workload, and with Docker, which publishes port 83.
fn network() -> HostNetwork {
    let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
    let network = json!({
        "interfaces": {
            "eth0": {"addresses": ["10.0.0.1/32", "fd00::1/64"]},
            "eth1": {"addresses": ["10.0.0.6/32"]},
            "docker0": {"addresses": ["172.17.0.1/16"], "kind": "bridge"},
            "virbr0": {},
            "cali1": {},
        },
        "routing": {"routes": [
            route("fd01::/64", "eth1"), route("10.0.0.5/32", "cali1"), route("10.0.0.4/30", "eth1"),
            route("172.17.0.0/16", "docker0"), route("0.0.0.0/0", "eth0"), route("::/0", "eth0"),
        ]},
        "forwardsIpv4": true,
        "forwardsIpv6": true,
        "nat": [{
            "table": "ip nat",
            "conditions": ["local", {"ipv4": true}, {"protocols": [6]}, {"ports": [[83, 83]]}],
            "target": {"address": "172.17.0.2", "port": 80, "interface": "docker0"},
        }],
    });
    serde_json::from_value(network).unwrap()
}
