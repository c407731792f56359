//! Compares the two judges of whether random policies open a host: the plan and the history guard.
//!
//! The policies have few addresses and ports, so the evaluator can try all packets of the present network. Each packet that begins to pass
//! must be in the plan, and the guard must find an opening.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::expiry::Time;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::{Packet, Path, TCP, TransportMessage, UDP};
use appliance_resources::{AnyResource, Kind, ReportedAddresses, Unknown};
use serde_json::json;

use crate::access::{AccessChange, ChangeScope, ChangedRow, Connection};
use crate::evaluator::tests::objects;
use crate::evaluator::tests::random::RandomPolicy;
use crate::evaluator::{Changes, Passage};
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

/// The ports that the policies name, and one that they do not.
const PORTS: [u16; 10] = [22, 53, 80, 81, 82, 83, 84, 90, 6443, 9999];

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
fn guard_and_plan_agree_with_the_evaluator() {
    let mut opened = 0;

    for seed in 0..SEEDS {
        println!("seed {seed}");
        let case = Case::new(seed);
        let found = case.openings();
        let plan = case.plan();
        assert!(!found.contains(&Opening::Unknown));

        for packet in all_packets().filter(|packet| case.gains(packet)) {
            let connection = Connection::of(&packet);
            let mut rows = plan.iter().filter(|row| row.target.may_contain(&connection));
            assert!(rows.any(|row| connection.is_with(&row.gained) != Some(false)), "no row has {packet:?}");
        }

        let plan_opens = plan.iter().any(|row| !row.gained.is_nobody());
        assert!(!found.is_empty() || !plan_opens, "the guard misses an opening");

        opened += u32::from(!found.is_empty());
    }
    assert!((SEEDS / 5..SEEDS * 4 / 5).contains(&opened), "{opened} seeds open the host");
}

/// The first packets of TCP and UDP between all ends.
fn all_packets() -> impl Iterator<Item = Packet> {
    let ends = ENDS.map(|(address, interface)| (address.parse::<IpAddr>().unwrap(), interface));
    let pairs = ends.into_iter().flat_map(move |client| ends.map(|server| (client, server)));
    let pairs =
        pairs.filter(|((client, from), (server, to))| from != to && client.is_ipv4() == server.is_ipv4());

    pairs.flat_map(|((client, from), (server, to))| {
        let services = [TCP, UDP].into_iter().flat_map(|protocol| PORTS.map(|port| (protocol, port)));
        services.map(move |(protocol, port)| {
            let message = TransportMessage { protocol, source_port: 40_000, port, icmp: None };
            message.first_packet(Path::between(from, to), client, (server, port).into())
        })
    })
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
