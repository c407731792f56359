//! Traces and PolicyTests for hosts that describe their networks.

use appliance_resources::network::{MAIN_TABLE, Route, RouteKind, Routing};
use appliance_resources::rule::verdict::Verdict;
use ipnet::IpNet;
use serde_json::json;

use super::tests::member;
use super::*;
use crate::evaluator::tests::objects;
use crate::policy_tests;

/// Both hosts deny what arrives at `eth0`, and allow the rest.
const POLICY: &str = "
    HostEndpoint | name: all-a | node: a, interfaceName: '*'
    HostEndpoint | name: all-b | node: b, interfaceName: '*'
    GlobalNetworkPolicy | name: p | selector: all(), applyOnForward: true, ingress: [{action: Deny, source: {interfaces: [eth0]}}, {action: Allow}], egress: [{action: Allow}]";

/// A router whose interfaces are like `eth0=10.0.0.1/24`. `eth0` and `wan2` are uplinks, and `wg0` is a VPN.
pub(crate) fn host(name: &str, links: &str) -> Member {
    let mut network = HostNetwork { forwards_ipv4: true, ..HostNetwork::default() };
    let mut routes = Vec::new();
    for (interface, net) in links.split(' ').filter_map(|link| link.split_once('=')) {
        let net: IpNet = net.parse().unwrap();
        network.interfaces.entry(interface.to_owned()).or_default().addresses.push(net);
        let route = |to| Route {
            table: MAIN_TABLE,
            to,
            interfaces: vec![interface.to_owned()],
            kind: RouteKind::Usual,
        };
        routes.push(route(net.trunc()));
        if ["eth0", "wan2"].contains(&interface) {
            routes.push(route(IpNet::default()));
        }
    }
    if let Some(vpn) = network.interfaces.get_mut("wg0") {
        vpn.kind = "wireguard".to_owned();
    }
    network.routing = Routing::new(routes, Vec::new());
    let address = network.interfaces["eth0"].addresses[0].addr().to_string();
    Member { network, ..member(name, &address) }
}

fn cluster(members: Vec<Member>, more: &str) -> PreparedPolicy {
    let trusted = members.iter().filter(|member| !member.is_restricted);
    let reported: BTreeMap<_, _> = trusted.map(|member| (&member.name, member.network.addresses())).collect();
    let reported = serde_json::from_value(json!(reported)).unwrap();
    PreparedPolicy::new(objects(&format!("{POLICY}{more}")), &reported, members)
}

fn ask(policy: &PreparedPolicy, from: &str, to: &str) -> Answer {
    policy.answer(&Question::new(from, to).unwrap()).unwrap()
}

/// The verdict, and the hosts and interfaces on the way.
fn way(policy: &PreparedPolicy, from: &str, to: &str) -> String {
    let answer = ask(policy, from, to);
    let halves: Vec<String> =
        answer.halves.iter().map(|half| format!("{} {}", half.node, half.interface)).collect();
    format!("{:?}: {}", answer.verdict.expect("one verdict"), halves.join(", "))
}

fn is_closed(members: Vec<Member>, from: &str, to: &str) -> bool {
    let test = format!(
        "\nPolicyTest | name: t | cases: [{{from: {{nets: [{from}]}}, to: {{{to}}}, ports: [80], expect: Deny}}]"
    );
    policy_tests::run(&cluster(members, &test), &|| true).unwrap()[0].passed
}

#[test]
fn address_of_a_bridge_does_not_stand_for_its_host() {
    let bridges = "docker0=172.17.0.1/16 cni0=10.42.0.1/24";
    let a = host("a", &format!("eth0=10.0.0.1/24 {bridges} virbr0=192.168.122.1/24"));
    let policy = cluster(vec![a, host("b", &format!("eth0=10.0.0.2/24 {bridges}"))], "");
    assert_eq!(way(&policy, "b", "a:80"), "Deny: b eth0, a eth0");
    assert_eq!(way(&policy, "172.17.0.2", "a:80"), "Allow: a docker0");
    assert_eq!(way(&policy, "10.0.0.9", "192.168.122.1:80"), "Deny: a eth0");
    assert_eq!(policy.hosts_with([192, 168, 122, 1].into()).count(), 0);
}

#[test]
fn member_in_a_virtual_machine_knows_its_host_by_the_bridge() {
    let members =
        vec![host("a", "eth0=10.0.0.1/24 virbr0=192.168.122.1/24"), host("b", "eth0=192.168.122.2/24")];
    let policy = cluster(members, "");
    assert_eq!(way(&policy, "a", "b:80"), "Deny: a virbr0, b eth0");
    assert_eq!(Vec::from_iter(policy.hosts_with([192, 168, 122, 1].into())), ["a"]);
}

#[test]
fn host_between_the_ends_is_found() {
    let mut a = host("a", "eth0=10.0.0.1/24 wg0=10.8.0.1/24 virbr0=192.168.122.1/24");
    let balancer = json!([{"table": "ip nat", "conditions": [{"destination": ["192.0.2.240/32"]}],
        "target": {"address": "192.168.122.2", "interface": "virbr0"}}]);
    a.network.nat = serde_json::from_value(balancer).unwrap();
    let policy = cluster(vec![a, host("b", "eth0=10.0.0.2/24")], "");
    assert_eq!(way(&policy, "10.8.0.2", "198.51.100.1:80"), "Allow: a wg0, a eth0");
    assert_eq!(way(&policy, "10.8.0.2", "192.0.2.240:80"), "Allow: a wg0, a virbr0");
    assert_eq!(way(&policy, "198.51.100.1", "192.0.2.240:80"), "Deny: a eth0");
    assert_eq!(way(&policy, "192.168.122.2", "b:80"), "Deny: a virbr0, a eth0, b eth0");
    assert_eq!(way(&policy, "b", "224.0.0.18/vrrp"), "Deny: b eth0, a eth0");
    assert_eq!(ask(&policy, "198.51.100.1", "198.51.100.2:80").verdict, None);
}

#[test]
fn peers_of_a_vpn_reach_each_other_through_its_server() {
    let server = host("a", "eth0=10.0.0.1/24 wg0=10.8.0.1/24");
    let policy = cluster(vec![server.clone()], "");
    assert_eq!(way(&policy, "10.8.0.3", "10.8.0.4:80"), "Allow: a wg0, a wg0");
    assert_eq!(ask(&policy, "10.0.0.3", "10.0.0.4:80").verdict, None);

    // Members can also form a mesh.
    let policy = cluster(vec![server, host("b", "eth0=10.0.0.2/24 wg0=10.8.0.2/24")], "");
    assert_eq!(way(&policy, "10.8.0.3", "10.8.0.2:80"), "Allow: b wg0");
    let notes = ask(&policy, "10.8.0.3", "10.8.0.2:80").notes;
    assert!(notes.iter().any(|note| note.contains("does not pass a;")), "{notes:?}");
}

#[test]
fn broadcast_reaches_the_hosts_on_its_link() {
    let policy =
        cluster(vec![host("a", "eth0=10.0.0.1/24 lan=192.168.1.1/24"), host("b", "eth0=10.0.1.2/24")], "");
    assert_eq!(way(&policy, "10.0.0.9", "10.0.0.255:137/udp"), "Deny: a eth0");
    assert_eq!(way(&policy, "10.0.1.9", "255.255.255.255:137/udp"), "Deny: b eth0");
    assert_eq!(way(&policy, "192.168.1.9", "255.255.255.255:137/udp"), "Allow: a lan");
}

#[test]
fn dhcp_client_can_be_on_any_link() {
    let members = vec![host("a", "eth0=10.0.0.1/24 lan=192.168.1.1/24")];
    let policy = cluster(members.clone(), "");
    let choices = ask(&policy, "0.0.0.0:68", "255.255.255.255:67/udp").choices;
    let choices: Vec<_> =
        choices.iter().map(|choice| (choice.interface.as_deref(), choice.verdict)).collect();
    assert_eq!(choices, [(Some("eth0"), Verdict::Deny), (Some("lan"), Verdict::Allow)]);

    let request = Question::new("0.0.0.0:68", "255.255.255.255:67/udp").unwrap();
    let request = Question { interface: Some("lan".to_owned()), ..request };
    let denies_reply = |policy: &PreparedPolicy| {
        let answer = policy.answer(&request).unwrap();
        assert_eq!(answer.verdict, Some(Verdict::Allow));
        answer.notes.iter().any(|note| note.contains("from 192.168.1.1:67 to 255.255.255.255:68/udp"))
    };
    let closed = "\nGlobalNetworkPolicy | name: out | order: 1, selector: all(), egress: [{action: Deny}]";
    assert!(!denies_reply(&policy));
    assert!(denies_reply(&cluster(members, closed)));
}

#[test]
fn claims_of_a_restricted_host_count_only_in_its_own_traces() {
    let claims = host("b", "eth0=192.168.1.2/24 eth1=10.0.0.1/32 virbr0=198.51.100.1/24");
    let members =
        vec![host("a", "eth0=10.0.0.1/24"), Member { is_restricted: true, addresses: [].into(), ..claims }];
    let policy = cluster(members.clone(), "");
    assert_eq!(way(&policy, "192.168.1.9", "192.168.1.2:80"), "Deny: b eth0");
    assert_eq!(way(&policy, "b", "10.0.0.1:80"), "Deny: b eth1, a eth0");
    assert_eq!(way(&policy, "198.51.100.9", "10.0.0.1:80"), "Deny: a eth0");
    assert!(!is_closed(members, "192.168.1.9/32", "nets: [192.168.1.2/32]"));
}

#[test]
fn policy_test_tries_each_interface_and_only_the_guests_that_it_names() {
    let with = |link: &str| vec![host("a", &format!("eth0=10.0.0.1/24 {link}"))];
    let (docker, server) = (|| with("docker0=172.17.0.1/16"), "nets: [10.0.0.1/32]");
    assert!(is_closed(docker(), "0.0.0.0/0", "endpoint: all-a"));
    assert!(!is_closed(docker(), "172.17.0.0/16", server));
    assert!(is_closed(docker(), "198.51.100.0/24", "nets: [172.17.0.2/32]"));
    assert!(!is_closed(with("eth1=10.7.0.1/24"), "0.0.0.0/0", server));
    assert!(!is_closed(with("wan2=10.7.0.1/24"), "198.51.100.0/24", server));
}

#[test]
fn denial_names_the_gateway_that_would_masquerade_the_client() {
    let members = vec![host("a", "eth0=10.0.0.1/24 lan0=10.1.0.1/24"), host("b", "eth0=10.0.0.2/24")];
    let nat = "\nNatPolicy | name: out | selector: all(), 'on': [lan0], masquerade: {outOn: [eth0]}";
    let policy = cluster(members, nat);
    let names_gateway =
        |client| ask(&policy, client, "b:80").remarks.iter().any(|remark| remark.text.ends_with("--via a"));

    assert!(names_gateway("10.1.0.5"));
    assert!(!names_gateway("10.0.0.9"));
}
