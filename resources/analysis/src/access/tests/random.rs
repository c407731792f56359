//! Compares tables and changes with the evaluator's verdict for each packet, for random policies with NAT.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::packet::{ICMP, ICMP_V6, IcmpMessage, Packet, Path, TransportMessage, UDP};
use appliance_resources::rule::verdict::Verdict;

use super::*;
use crate::evaluator::Evaluator;
use crate::evaluator::tests::random::RandomPolicy;
use crate::exposure::{Detail, Exposure};

/// Each seed takes about a second. After a change of the search, try some hundreds.
const SEEDS: u32 = 6;

const OWN: [&str; 3] = ["10.0.0.1", "10.0.0.6", "fd00::1"];

const PEERS: [(&str, &str); 7] = [
    ("10.0.0.2", "eth0"),
    ("10.0.0.3", "eth0"),
    ("192.0.2.9", "eth0"),
    ("fd00::9", "eth0"),
    ("10.0.0.4", "eth1"),
    ("10.0.0.7", "eth1"),
    ("10.0.0.5", "cali1"),
];

const NAT: [&str; 6] = [
    "",
    "NatPolicy | name: nat | selector: all(), portForward: {port: 80, toAddress: 10.0.0.4, toPort: 82}",
    "NatPolicy | name: nat | selector: all(), portForward: {port: 80, endPort: 83, toAddress: 10.0.0.5}",
    "NatPolicy | name: nat | selector: all(), from: [10.0.0.2/32], portForward: {port: 84, toPort: 81}",
    "NatPolicy | name: nat | selector: all(), from: [10.0.0.4/32], masquerade: {outOn: [eth0]}",
    "NatPolicy | name: nat | selector: all(), portForward: {wholeAddress: true, address: 10.0.0.6, toAddress: 10.0.0.4}",
];

/// The host in one state.
struct Oracle {
    evaluator: Evaluator,
    network: HostNetwork,
}

impl Oracle {
    fn new(policy: &PreparedPolicy) -> Oracle {
        let network = policy.network("h1").unwrap().clone();
        Oracle { evaluator: policy.evaluator_in("h1", &network).with_kernel_forwarding(), network }
    }

    /// The packet after NAT and routing.
    fn receive(&self, sent: &Packet) -> Packet {
        let Some(interface) = Connection::of(sent).arriving else { return sent.clone() };
        let Packet { protocol, source, destination, icmp, .. } = *sent;
        let message =
            TransportMessage { protocol, source_port: source.port(), port: destination.port(), icmp };

        self.network.receive(interface, message, source.ip(), destination.ip()).packets.remove(0)
    }

    /// Checks a row for a packet, and returns whether the packet passes.
    fn check(&self, sent: &Packet, access: Option<&Access>) -> bool {
        let explanation = self.evaluator.explain_delivery(&self.receive(sent));
        let passes = explanation.verdict == Verdict::Allow;
        let Some(access) = access else { return passes };

        let connection = Connection::of(sent);
        let decision =
            &access.share_of(&connection).unwrap_or_else(|| panic!("{sent:?} in {access:?}")).decision;
        let named = if let Cause::Rule(rule) = &decision.cause { Some(&rule.policy.name) } else { None };
        assert_eq!(
            (connection.is_with(&access.admitted), decision.passes(), named),
            (Some(passes), passes, explanation.policy().map(|key| &key.name)),
            "{sent:?} in {access:?}"
        );
        passes
    }
}

#[test]
fn rows_have_exactly_the_packets_that_pass() {
    let packets = packets();
    let mut changed = 0;

    for seed in 0..SEEDS {
        println!("seed {seed}");
        let [before, after] = states(seed);
        let [old, new] = [&before, &after].map(Oracle::new);
        let table = AccessTable::new(&before, "h1", None, &|| true);
        let scope = ChangeScope { hosts: Some(["h1".to_owned()].into()), ..ChangeScope::default() };
        let change = AccessChange::new(&before, &after, &scope, &|| true).groups.pop().unwrap_or_default();

        for packet in &packets {
            let connection = Connection::of(packet);
            let listed = table.decision_for(&connection).map(|(row, _)| &row.access);
            let passed = old.check(packet, listed);
            assert!(
                listed.is_some() || (!passed && connection.way == Way::Forwarded),
                "no row has {packet:?}"
            );

            let row = change.rows.iter().find(|row| row.target.may_contain(&connection));
            let passes = new.check(packet, row.map(|row| &row.after));
            let is_gained = row.is_some_and(|row| connection.is_with(&row.gained) == Some(true));
            assert_eq!(is_gained, passes && !passed, "{packet:?}");
            assert!(passes || passed == row.is_some_and(|row| row.may_lose(&connection)), "{packet:?}");
            changed += usize::from(passed != passes);
        }
    }
    assert!(changed > 100, "only {changed} verdicts have changed, so the test has compared too little");
}

#[test]
fn released_fields_say_what_the_rows_say() {
    let mut packets = packets();
    packets.retain(|packet| packet.protocol == TCP && Connection::of(packet).way == Way::Incoming);
    let on_all_addresses = |port| Family::ALL.map(|family| Listener::new(TCP, family.unspecified(), port));
    let mut compared = BTreeSet::new();

    for seed in 0..4 * SEEDS {
        let [before, after] = states(seed);
        let network = before.network("h1").unwrap().without_own_nat();
        let inventory =
            Inventory::new(network, (80..=84).flat_map(on_all_addresses).collect(), Default::default());

        let exposure = Exposure::of_change(Some(&before), &after, "h1", &inventory, Detail::WithoutRules);
        let tables = [&before, &after].map(|state| AccessTable::new(state, "h1", Some(&inventory), &|| true));
        let oracle = Oracle::new(&after);

        for packet in &packets {
            let connection = Connection::of(packet);
            let interface = connection.arriving.unwrap();
            let [passed, passes] =
                tables.each_ref().map(|table| table.decision_for(&connection).unwrap().1.decision.passes());

            // A port counts as open in the released fields if only the reply is denied.
            if oracle.evaluator.evaluate_connection(&oracle.receive(packet)).reply.is_some() && !passes {
                continue;
            }

            let service = exposure
                .services
                .iter()
                .find(|service| (service.protocol, service.port) == (TCP, packet.destination.port()))
                .unwrap();
            let opening = service.open_on.iter().find(|open| {
                open.interface == interface && (open.ip_version == 4) == packet.source.is_ipv4()
            });
            let is_right = opening.map_or(!passes, |open| passes || open.partly);
            let hides_loss = passed && !passes && !service.closes_on.contains(interface);

            assert!(is_right && !hides_loss, "seed {seed}: {packet:?}\n{service:?}");
            compared.insert([passed, passes]);
        }
    }
    assert_eq!(compared.len(), 4, "some connections open, some close, and some stay open or closed");
}

#[test]
fn search_for_hidden_rules_ends_within_its_limit_with_untracked_policy() {
    let [policy, _] = states(27);
    let network = policy.network("h1").unwrap().without_own_nat();

    let exposure = Exposure::of_change(None, &policy, "h1", &inventory(network), Detail::WithRules);
    let rules =
        exposure.endpoints.iter().flat_map(|endpoint| endpoint.rules.iter().chain(&endpoint.outgoing));
    assert_eq!(rules.filter(|rule| rule.is_hidden).count(), 9);
}

fn states(seed: u32) -> [PreparedPolicy; 2] {
    let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
    let network = json!({
        "interfaces": {"eth0": {"addresses": ["10.0.0.1/32", "fd00::1/64"]}, "eth1": {"addresses": ["10.0.0.6/32"]}, "cali1": {}},
        "routing": {"routes": [
            route("10.0.0.5/32", "cali1"), route("10.0.0.4/30", "eth1"), route("0.0.0.0/0", "eth0"), route("::/0", "eth0"),
        ]},
        "forwardsIpv4": !seed.is_multiple_of(3),
    });
    let member = Member {
        name: "h1".to_owned(),
        network: serde_json::from_value(network).unwrap(),
        ..Member::default()
    };
    let nat = |number: u32| NAT[number as usize % NAT.len()];

    let mut random = RandomPolicy::new(seed);
    let stored = random.cluster();
    let changes = random.changes(&stored);
    let base = PreparedPolicy::new(stored, &ReportedAddresses::default(), vec![member]);

    [with(&base, nat(seed)), with(&base.with_changes(changes), nat(seed + seed % 2))]
}

/// The packets as their senders send them.
fn packets() -> Vec<Packet> {
    let ends =
        OWN.map(|own| (own, None)).into_iter().chain(PEERS.map(|(peer, interface)| (peer, Some(interface))));
    let ends =
        Vec::from_iter(ends.map(|(address, interface)| (address.parse::<IpAddr>().unwrap(), interface)));

    let mut packets = Vec::new();
    for ((client, from), (server, to)) in
        ends.iter().flat_map(|client| ends.iter().map(move |server| (*client, *server)))
    {
        if from != to && client.is_ipv4() == server.is_ipv4() {
            let fitting = messages().into_iter().filter(|message| message.fits(client));
            packets.extend(fitting.map(|message| {
                message.first_packet(Path::between(from, to), client, (server, message.port).into())
            }));
        }
    }
    packets
}

fn messages() -> Vec<TransportMessage> {
    let plain = |protocol| TransportMessage { protocol, source_port: 0, port: 0, icmp: None };

    let mut messages = vec![plain(47), plain(50)];
    for (protocol, r#type, code) in [(ICMP, 8, 0), (ICMP, 8, 1), (ICMP, 13, 0), (ICMP_V6, 128, 0)] {
        messages.push(TransportMessage { icmp: Some(IcmpMessage { r#type, code }), ..plain(protocol) });
    }
    for (protocol, source_port) in [(TCP, 80), (TCP, 50_000), (UDP, 81), (UDP, 83)] {
        messages.extend((80..=84).map(|port| TransportMessage { source_port, port, ..plain(protocol) }));
    }
    messages
}
