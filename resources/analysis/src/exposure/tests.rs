//! Who reaches the services of a host with a public card, a private one and containers.

use appliance_resources::ReportedAddresses;
use appliance_resources::host::listener::{Groups, Listener};
use appliance_resources::packet::{TCP, UDP};
use serde_json::json;

use super::*;
use crate::evaluator::tests::objects;
use crate::tracer::Tracer;

const PROTECTED: &str = "HostEndpoint | name: e, labels: {appliance/protected: 'true', appliance/guests: filtered} \
                         | node: h1, interfaceName: '*'";

fn listener(protocol: u8, address: &str, port: u16) -> Listener {
    Listener::new(protocol, address.parse().unwrap(), port)
}

fn exposure(rules: &str, listener: Listener) -> Exposure {
    let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
    let network = json!({
        "interfaces": {
            "eth0": {"addresses": ["203.0.113.1/24", "2001:db8::1/64"]},
            "eth1": {"addresses": ["10.0.1.1/24"]},
            "docker0": {"addresses": ["172.17.0.1/16"]},
        },
        "routing": {"routes": [
            route("10.0.1.0/24", "eth1"), route("172.17.0.0/16", "docker0"), route("0.0.0.0/0", "eth0"), route("::/0", "eth0"),
        ]},
        "forwardsIpv4": true,
        "nat": [{
            "table": "ip nat",
            "conditions": [{"protocols": [6]}, {"ports": [[9000, 9000]]}, {"destination": ["203.0.113.240/32"]}, "unknown"],
            "target": {"address": "172.17.0.2", "interface": "docker0"},
        }],
    });
    let groups = Groups::from([("eth1".to_owned(), [[224, 0, 0, 18].into()].into())]);
    let inventory = Inventory::new(serde_json::from_value(network).unwrap(), [listener].into(), groups);
    let objects = objects(&format!("{PROTECTED}\nGlobalNetworkPolicy | name: p | ingress: [{rules}]"));
    Exposure::new(
        &Tracer::new(objects, &ReportedAddresses::default(), Vec::new()),
        "h1",
        &inventory,
        Detail::WithRules,
    )
}

/// Where the listener is open. A question mark stands for some clients.
fn open_on(rules: &str, listener: Listener) -> String {
    let exposure = exposure(rules, listener);
    let service = exposure.protocols.first().unwrap_or(&exposure.services[0]);
    let describe = |open: &Opening| {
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
    let tracer =
        Tracer::new(objects(&format!("{PROTECTED}\n{policy}")), &ReportedAddresses::default(), Vec::new());
    let ports = [TCP, UDP].map(|protocol| Service { protocol, port: 80, ..Service::default() });
    let services = Exposure::of_ports(&tracer, "h1", &ports, Detail::WithoutRules).services;
    assert_eq!([services[0].is_open, services[1].is_open], [true, false]);
}
