//! The ways of packets, the limits of a summary, and the files with DNS servers.

use std::net::IpAddr;

use serde_json::json;

use super::*;
use crate::ProtocolName;
use crate::packet::{Path, TransportMessage};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn route(table: u32, to: &str, interface: &str) -> Route {
    Route { table, to: to.parse().unwrap(), interfaces: vec![interface.to_owned()], kind: RouteKind::Usual }
}

fn router(mut routes: Vec<Route>) -> HostNetwork {
    let network = json!({
        "interfaces": {
            "eth0": {"addresses": ["203.0.113.1/24", "fe80::1/64"]},
            "wan2": {"addresses": ["198.18.0.1/24"]},
            "lan": {"addresses": ["10.0.0.1/24"], "kind": "bridge"},
            "tailscale0": {},
        },
        "nat": [
            {"table": "ip nat", "conditions": [{"ports": [[80, 80]]}], "target": {"port": 3128}},
            {"table": "ip nat", "conditions": [{"ports": [[25, 25]]}], "target": {"address": "10.0.0.2"}},
        ],
    });
    routes.push(route(MAIN_TABLE, "0.0.0.0/0", "eth0"));
    routes.push(route(MAIN_TABLE, "10.0.0.0/24", "lan"));
    routes.push(route(2, "0.0.0.0/0", "wan2"));
    HostNetwork { routing: Routing::new(routes, Vec::new()), ..serde_json::from_value(network).unwrap() }
}

#[test]
fn only_the_internet_arrives_at_every_uplink() {
    let (network, own) = (router(Vec::new()), ip("203.0.113.1"));
    assert_eq!(network.arriving(ip("192.0.2.9"), own), ["eth0"]);
    assert_eq!(network.possible_arrivals(ip("192.0.2.9"), own), ["eth0", "wan2"]);
    assert_eq!(network.possible_arrivals(ip("10.0.0.9"), own), ["lan"]);
}

#[test]
fn packet_is_routed_after_its_translation() {
    let network = router(Vec::new());
    let way = |to: &str, port| {
        let received =
            network.receive("lan", TransportMessage::new(ProtocolName::Udp, port), ip("10.0.0.9"), ip(to));
        (received.packets[0].path.clone(), received.packets[0].final_destination().to_string())
    };
    let through = |to: &str| Path::Through { from: "lan".into(), to: to.into() };
    assert_eq!(way("192.0.2.9", 53), (through("eth0"), "192.0.2.9:53".into()));
    assert_eq!(way("192.0.2.9", 25), (through("lan"), "10.0.0.2:25".into()));
    assert_eq!(way("192.0.2.9", 80), (Path::In { from: "lan".into() }, "10.0.0.1:3128".into()));
    assert_eq!(way("10.0.0.255", 53).0, Path::In { from: "lan".into() });
}

#[test]
fn published_ports_meet_all_conditions_of_their_rule() {
    let rule = json!({
        "table": "ip nat",
        "conditions": [
            {"protocols": [6, 17]},
            {"not": {"protocols": [6]}},
            {"destination": ["192.0.2.128/25", "192.0.3.0/24"]},
            {"destination": ["192.0.2.0/25", "192.0.2.128/32"]},
            {"ports": [[7010, 65535]]},
            {"ports": [[0, 7013]]},
            {"not": {"ports": [[7011, 7011]]}},
        ],
        "unless": [[{"protocols": [17]}, {"ports": [[7012, 7012]]}], [{"interface": "lan"}, {"ports": [[7013, 7013]]}]],
        "target": {"address": "10.0.0.2", "interface": "lan"},
    });
    let network = HostNetwork { nat: vec![serde_json::from_value(rule).unwrap()], ..router(Vec::new()) };

    let published: Vec<String> = network
        .published()
        .map(|one| format!("{}/{} at {}", one.port, one.protocol, one.at.unwrap()))
        .collect();
    assert_eq!(published, ["7010/17 at 192.0.2.128/32", "7013/17 at 192.0.2.128/32"]);
}

#[test]
fn summary_of_many_routes_keeps_each_possible_interface() {
    let peer = |n: u32| route(MAIN_TABLE, &format!("100.64.{}.{}/32", n / 100, n % 100), "tailscale0");
    let mut routes: Vec<Route> = (0..1_000).map(peer).collect();
    routes.push(route(MAIN_TABLE, "10.7.0.0/16", "lan"));
    let summary = router(routes).summary();
    assert_eq!(summary.routing.routes.len(), 5);
    let arriving = |source| summary.arriving(ip(source), ip("10.0.0.1"));
    assert_eq!(arriving("100.64.3.3"), ["tailscale0", "eth0"]);
    assert_eq!([arriving("10.7.0.1"), arriving("192.0.2.9")], [["lan"], ["eth0"]]);
    assert_eq!(summary.summary(), summary, "a member summarizes the record of a restricted host again");
}

#[test]
fn summary_omits_containers_and_unprintable_names_and_keeps_uplinks() {
    let mut network = router(Vec::new());
    let before = network.summary();
    let port = Interface { port_of: Some("lan".into()), ..Interface::default() };
    network.interfaces.extend([("veth12ab".into(), port), ("\u{1b}[2J".into(), Interface::default())]);
    assert_eq!(network.summary(), before);

    network.interfaces.extend((0..500).map(|n| (format!("cali{n}"), Interface::default())));
    let summary = network.summary();
    assert_eq!((summary.interfaces.len(), summary.omits_interfaces), (STORED_INTERFACES_MAX, true));
    assert_eq!(summary.routing, before.routing);
}

#[test]
fn servers_are_found_in_each_notation() {
    for line in [
        "nameserver 10.0.0.53",
        "\u{feff}nameserver\t10.0.0.53 # see a/b\r\n",
        "search example.org\n#nameserver 10.0.0.1\n; nameserver 10.0.0.2\nnameserver x\nnameserver  10.0.0.53;old",
        "nameserver ::ffff:10.0.0.53",
        "server = /example.org/10.0.0.53#53",
        "server:\n  interface: 10.0.0.1\nforward-zone:\n  forward-addr: \"10.0.0.53@53\"",
    ] {
        assert_eq!(resolvers::parse(line), [ip("10.0.0.53")], "{line}");
    }
    assert_eq!(resolvers::parse("nameserver fe80::1%eth0"), [ip("fe80::1")]);
    assert_eq!(resolvers::parse("SERVERS=10.8.0.1 fd08::1#dns.example"), [ip("10.8.0.1"), ip("fd08::1")]);
}
