//! Who reaches the services of a host with a public card, a private one and containers.

use appliance_resources::ReportedAddresses;
use appliance_resources::host::listener::{Groups, Listener};
use appliance_resources::packet::{TCP, UDP};
use serde_json::json;

use super::*;
use crate::evaluator::tests::objects;
use crate::tracer::PreparedPolicy;

const PROTECTED: &str = "HostEndpoint | name: e, labels: {appliance/protected: 'true', appliance/guests: filtered} \
                         | node: h1, interfaceName: '*'";

fn listener(protocol: u8, address: &str, port: u16) -> Listener {
    Listener::new(protocol, address.parse().unwrap(), port)
}

fn exposure(rules: &str, listener: Listener) -> Exposure {
    exposure_with(&format!("{PROTECTED}\nGlobalNetworkPolicy | name: p | ingress: [{rules}]"), listener)
}

fn exposure_with(policy: &str, listener: Listener) -> Exposure {
    Exposure::new(&prepared(policy), "h1", &inventory(listener), Detail::WithRules)
}

/// The preview for other rules in a policy that also applies to forwarded packets.
fn preview(rules: [&str; 2], listener: Listener) -> Exposure {
    let policy = "HostEndpoint | name: e | node: h1, interfaceName: '*'
                  GlobalNetworkPolicy | name: p | applyOnForward: true";
    let [before, after] = rules.map(|rules| prepared(&format!("{policy}, ingress: [{rules}]")));

    Exposure::of_change(Some(&before), &after, "h1", &inventory(listener), Detail::WithPaths)
}

fn prepared(policy: &str) -> PreparedPolicy {
    PreparedPolicy::new(objects(policy), &ReportedAddresses::default(), Vec::new())
}

fn inventory(listener: Listener) -> Inventory {
    let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
    let network = json!({
        "interfaces": {
            "eth0": {"addresses": ["203.0.113.1/24", "2001:db8::1/64"]},
            "eth1": {"addresses": ["10.0.1.1/24"], "kind": "gre"},
            "docker0": {"addresses": ["172.17.0.1/16"]},
        },
        "routing": {"routes": [
            route("10.0.1.0/24", "eth1"), route("172.17.0.0/16", "docker0"), route("0.0.0.0/0", "eth0"), route("::/0", "eth0"),
        ]},
        "forwardsIpv4": true,
        "resolvers": ["127.0.0.53", "192.0.2.53"],
        "nat": [{
            "table": "ip nat",
            "conditions": [{"protocols": [6]}, {"ports": [[9000, 9000]]}, {"destination": ["203.0.113.240/32"]}, "unknown"],
            "target": {"address": "172.17.0.2", "interface": "docker0"},
        }],
    });
    let groups = Groups::from([("eth1".to_owned(), [[224, 0, 0, 18].into()].into())]);
    Inventory::new(serde_json::from_value(network).unwrap(), [listener].into(), groups)
}

/// Where the listener is open. A question mark stands for some clients.
fn open_on(rules: &str, listener: Listener) -> String {
    let exposure = exposure(rules, listener);
    let service = exposure.protocols.first().unwrap_or(&exposure.services[0]);
    let describe = |open: &OpenInterface| {
        format!("{}/{}{}", open.interface, open.ip_version, if open.partly { "?" } else { "" })
    };
    service.open_on.iter().map(describe).collect::<Vec<_>>().join(" ")
}

#[test]
fn clients_arrive_where_their_route_leads_and_reach_each_address() {
    for (condition, bound, expected) in [
        ("", "0.0.0.0", "docker0/4 eth0/4 eth1/4"),
        ("", "::", "eth0/6"),
        ("ipVersion: 6", "0.0.0.0", ""),
        ("source: {interfaces: [eth1]}", "0.0.0.0", "eth1/4"),
        ("source: {nets: [10.0.1.0/24]}", "0.0.0.0", "eth1/4"),
        ("source: {nets: [10.0.0.0/8]}", "0.0.0.0", "eth0/4? eth1/4"),
        ("source: {nets: [10.0.1.1/32]}", "0.0.0.0", ""),
        ("destination: {nets: [10.0.1.1/32]}", "10.0.1.1", "docker0/4 eth0/4 eth1/4"),
        ("destination: {nets: [10.0.1.1/32]}", "203.0.113.1", ""),
        ("destination: {nets: [192.0.2.1/32]}", "0.0.0.0", ""),
    ] {
        let rule = format!("{{action: Allow, {condition}}}");
        assert_eq!(open_on(&rule, listener(TCP, bound, 80)), expected, "{condition} at {bound}");
    }
}

#[test]
fn one_client_between_many_denied_ones_is_found() {
    let with_denied = |count: usize| {
        let denied: String =
            (0..count).map(|n| format!("{{action: Deny, source: {{nets: [192.0.2.{n}/32]}}}}, ")).collect();
        open_on(&(denied + "{action: Allow, source: {nets: [192.0.2.0/26]}}"), listener(TCP, "0.0.0.0", 80))
    };
    assert_eq!([with_denied(63), with_denied(64)], ["eth0/4?", ""]);
}

#[test]
fn protocol_needs_a_rule_for_its_group_and_its_peer() {
    let to_own = "{action: Allow, source: {interfaces: [eth1]}, destination: {nets: [10.0.1.1/32]}}";
    assert_eq!(open_on(to_own, listener(112, "0.0.0.0", 0)), "eth1/4?");
    let from_one = "{action: Allow, source: {nets: [192.0.2.7/32]}}";
    let tunnel = |last| Listener { peer: Some([192, 0, 2, last].into()), ..listener(47, "0.0.0.0", 0) };
    assert_eq!([open_on(from_one, tunnel(7)), open_on(from_one, tunnel(8))], ["eth0/4", ""]);
}

#[test]
fn dns_for_guests_and_a_load_balancer_with_an_unreadable_condition_need_no_rule() {
    let services = exposure("{action: Deny}", listener(UDP, "0.0.0.0", 53)).services;
    let audiences: Vec<_> = services.iter().map(|service| (service.port, service.audience)).collect();
    assert_eq!(audiences, [(53, Some(Audience::Guests)), (9000, Some(Audience::Outside))]);
}

#[test]
fn host_without_a_description_may_have_the_interface_of_a_rule() {
    let policy = "GlobalNetworkPolicy | name: p | ingress: [{action: Allow, protocol: TCP, source: {interfaces: [wg0]}}]";
    let prepared = PreparedPolicy::new(
        objects(&format!("{PROTECTED}\n{policy}")),
        &ReportedAddresses::default(),
        Vec::new(),
    );
    let ports = [TCP, UDP].map(|protocol| Service { protocol, port: 80, ..Service::default() });
    let services = Exposure::of_ports(&prepared, "h1", &ports, Detail::WithoutRules).services;
    assert_eq!([services[0].is_open, services[1].is_open], [true, false]);
}

/// The endpoint of a protected host with one more label.
fn protected_with(label: &str) -> String {
    PROTECTED.replace("labels: {", &format!("labels: {{{label}, "))
}

#[test]
fn rules_without_an_effect_are_marked_in_both_directions() {
    let rule = |action: &str, protocol: &str, destination: &str| {
        format!("{{action: {action}, protocol: {protocol}, destination: {{{destination}}}}}")
    };
    let incoming = [
        rule("Deny", "TCP", "ports: [22]"),
        rule("Deny", "TCP", "ports: [22, 80, 82]"),
        rule("Allow", "TCP", "ports: [80]"),
        // The samples of this rule miss port 81.
        rule("Allow", "TCP", "ports: ['80:82']"),
        rule("Allow", "TCP", "ports: [22]"),
    ];
    let outgoing = [
        rule("Deny", "UDP", "ports: [53]"),
        rule("Deny", "TCP", "ports: [53], nets: [192.0.2.53/32]"),
        rule("Deny", "TCP", "ports: [53]"),
        rule("Allow", "UDP", "ports: [123]"),
        rule("Deny", "UDP", "ports: [123]"),
    ];
    let policy = format!(
        "GlobalNetworkPolicy | name: p | ingress: [{}], egress: [{}]",
        incoming.join(", "),
        outgoing.join(", ")
    );

    for endpoint in [PROTECTED.to_owned(), protected_with("appliance/observe: 'true'")] {
        let exposure = exposure_with(&format!("{endpoint}\n{policy}"), listener(TCP, "0.0.0.0", 80));
        let listed = &exposure.endpoints[0];

        assert_eq!(marks(&listed.rules), ["bypassed", "", "hidden", "", ""]);
        assert_eq!(marks(&listed.outgoing), ["bypassed", "bypassed", "", "", "hidden"]);
    }
}

fn marks(rules: &[RuleExposure]) -> Vec<&'static str> {
    let mark = |rule: &RuleExposure| match (rule.is_hidden, rule.is_bypassed) {
        (true, _) => "hidden",
        (false, true) => "bypassed",
        (false, false) => "",
    };
    rules.iter().map(mark).collect()
}

#[test]
fn connections_that_need_no_rule_are_listed_in_both_directions() {
    let settings =
        "FelixConfiguration | name: node.h1 | failsafeOutboundHostPorts: [{protocol: UDP, port: 53}]";
    let exposure = exposure_with(&format!("{PROTECTED}\n{settings}"), listener(TCP, "0.0.0.0", 80));
    let Exemptions { incoming, outgoing } = exposure.without_rule.unwrap();
    let texts = |listed: Vec<Exemption>| Vec::from_iter(listed.into_iter().map(|exemption| exemption.text));

    assert_eq!(
        texts(incoming),
        ["DHCP client", "neighbour discovery", "IGMP", "DNS and DHCP for guests on docker0"]
    );
    assert_eq!(
        texts(outgoing),
        [
            "53/udp to anywhere",
            "53/tcp to 192.0.2.53 (resolvers)",
            "DHCP client",
            "neighbour discovery",
            "IGMP",
            "DHCP for guests on docker0",
            "containers on docker0",
        ]
    );
}

#[test]
fn rule_for_everybody_opens_a_restricted_failsafe_port_unless_it_is_hidden() {
    let opened_by = |rules: &str| {
        let policy = format!(
            "{PROTECTED}
            FelixConfiguration | name: node.h1 | failsafeInboundHostPorts: [{{protocol: TCP, port: 22, net: 10.0.0.0/8}}]
            GlobalNetworkPolicy | name: p | ingress: [{rules}]"
        );
        exposure_with(&policy, listener(TCP, "0.0.0.0", 22)).failsafes[0].opened_by.is_some()
    };

    assert!(opened_by("{action: Allow}"));
    assert!(!opened_by("{action: Deny, protocol: TCP, destination: {ports: [22]}}, {action: Allow}"));
}

#[test]
fn broadcasts_reach_a_socket_for_all_addresses() {
    let to_broadcast = "{action: Allow, destination: {nets: [10.0.1.255/32]}}";
    assert_eq!(open_on(to_broadcast, listener(UDP, "0.0.0.0", 137)), "eth1/4?");
    assert_eq!(open_on(to_broadcast, listener(UDP, "10.0.1.1", 137)), "");
    assert!(exposure(to_broadcast, listener(UDP, "0.0.0.0", 137)).services[0].open_on[0].only_broadcasts);
}

#[test]
fn new_dhcp_clients_have_no_address_and_get_no_tracked_response() {
    let server = |condition: &str| {
        let rule = format!("{{action: Allow, source: {{{condition}}}}}");
        exposure(&rule, listener(UDP, "0.0.0.0", 67)).services.remove(0)
    };
    let is_closed_for_new_clients = |service: &Service| {
        service.open_on.iter().find(|open| open.interface == "eth1").unwrap().closed_for_new_clients
    };

    let by_address = server("nets: [10.0.1.0/24]");
    assert!(is_closed_for_new_clients(&by_address) && !by_address.cannot_send);

    // The host has no outgoing rule.
    let by_interface = server("interfaces: [eth1]");
    assert!(!is_closed_for_new_clients(&by_interface) && by_interface.cannot_send);
}

#[test]
fn peers_of_a_tunnel_reach_each_other_while_closed_forwarding_is_only_observed() {
    let between_peers = |labels: &str| {
        let exposure = exposure_with(&protected_with(labels), listener(TCP, "0.0.0.0", 80));
        let forwarding = exposure.forwarding.unwrap();
        let path = forwarding.paths.iter().find(|path| path.from == "eth1" && path.to == "eth1").unwrap();
        (forwarding.is_closed, path.is_open)
    };

    assert_eq!(between_peers("appliance/forward: closed"), (true, false));
    assert_eq!(between_peers("appliance/forward: closed, appliance/observe: 'true'"), (false, true));
}

#[test]
fn preview_finds_a_lost_client_of_a_port_or_a_path_that_stays_partly_open() {
    let from = |net| format!("{{action: Allow, source: {{nets: [{net}]}}}}");
    let closing = |before, after| {
        let exposure = preview([&from(before), &from(after)], listener(TCP, "0.0.0.0", 80));
        let services = exposure.services.iter().filter(|service| service.closes_on.contains("eth1"));
        let paths = exposure.forwarding.iter().flat_map(|all| &all.paths).filter(|path| path.closes);

        let ports = services.map(|service| service.port.to_string());
        Vec::from_iter(ports.chain(paths.map(|path| path.to.clone()))).join(" ")
    };

    assert_eq!(closing("10.0.1.0/25", "10.0.1.0/26"), "80 9000 eth0 docker0 eth1");
    assert_eq!(closing("10.0.1.0/26", "10.0.1.0/25"), "");
}

#[test]
fn preview_ignores_an_address_at_which_the_service_does_not_listen() {
    let rules = [
        "{action: Allow, source: {nets: [10.0.1.0/25]}}",
        "{action: Allow, source: {nets: [10.0.1.0/25]}, destination: {nets: [10.0.1.1/32]}}",
    ];
    let closes = |bound| !preview(rules, listener(TCP, bound, 80)).services[0].closes_on.is_empty();

    assert_eq!(["10.0.1.1", "0.0.0.0"].map(closes), [false, true]);
}
