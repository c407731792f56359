//! How a suggestion names the peers of a port, and how a flow is described.

use std::collections::BTreeMap;

use super::*;
use crate::evaluator::tests::objects;
use crate::tracer::PreparedPolicy;

const OBJECTS: &str = "
    HostEndpoint | name: web1, labels: {role: web, site: a} | node: web1, interfaceName: eth0, expectedIPs: [10.0.0.1]
    HostEndpoint | name: web2, labels: {role: web, site: a} | node: web2, interfaceName: eth0, expectedIPs: [10.0.0.2]
    HostEndpoint | name: web3, labels: {role: web, site: a} | node: web3, interfaceName: eth0, expectedIPs: [10.0.0.3]
    HostEndpoint | name: db1, labels: {role: db, site: a} | node: db1, interfaceName: eth0, expectedIPs: [10.0.0.4]
    GlobalNetworkSet | name: office, labels: {net: office} | nets: [192.168.7.0/24]
    GlobalNetworkSet | name: bad, labels: {appliance/block: 'true'} | nets: [10.2.0.9/32]";

/// The suggestion for answered connections, which are written as `ADDRESS:PORT`.
fn suggestion(connections: &str) -> Suggestion {
    let flow = |text: &str| {
        let server: std::net::SocketAddr = text.parse().expect("an address and a port");
        Observed {
            peer: Some(server.ip()),
            protocol: 6,
            port: server.port(),
            attempts: 1,
            answered: 1,
            ..Observed::default()
        }
    };
    let observation =
        Observation { flows: connections.split_whitespace().map(flow).collect(), ..Observation::default() };
    let policy = PreparedPolicy::new(objects(OBJECTS), &Default::default(), Vec::new());
    Suggestion::new(
        &Names::new(&policy),
        &BTreeMap::from([("db1".to_owned(), observation)]),
        false,
        &Places::new(&policy),
    )
}

fn rules(connections: &str) -> Vec<String> {
    let describe = |SuggestedRule { rule, .. }: &SuggestedRule| {
        let ports: Vec<String> = rule.destination.ports.iter().map(ToString::to_string).collect();
        format!("{} from {}{}", ports.join(","), rule.source.selector, rule.source.nets.join(","))
    };
    suggestion(connections).ingress.iter().map(describe).collect()
}

#[test]
fn label_stands_for_its_hosts_if_most_were_seen() {
    assert_eq!(rules("10.0.0.1:5432 10.0.0.2:5432"), ["5432 from role == 'web'"]);
    assert_eq!(rules("10.0.0.1:5432"), ["5432 from 10.0.0.1/32"]);
    assert_eq!(rules("10.0.0.1:80 10.0.0.2:80 192.168.7.9:80"), ["80 from net == 'office' || role == 'web'"]);
}

#[test]
fn ports_with_the_same_peers_share_a_rule() {
    assert_eq!(rules("10.1.0.1:80 10.1.0.1:81 10.1.0.1:443"), ["80:81,443 from 10.1.0.1/32"]);
}

#[test]
fn blocked_client_gets_a_note_instead_of_a_rule() {
    let connections = "10.2.0.8:80 10.2.0.9:80 10.2.0.9:81";
    assert_eq!(rules(connections), ["80 from 10.2.0.8/32"]);
    assert_eq!(suggestion(connections).notes, ["no rule for the blocked clients 10.2.0.9"]);
}

#[test]
fn network_with_a_blocked_client_does_not_stand_for_its_addresses() {
    let connections: String = (1..=9).map(|last| format!("10.2.0.{last}:80 ")).collect();
    assert_eq!(rules(&connections)[0].matches("/32").count(), 8);
}

#[test]
fn port_0_gets_no_rule() {
    assert_eq!(rules("10.1.0.1:0 10.1.0.2:0 10.1.0.2:1"), ["1 from 10.1.0.2/32"]);
}

#[test]
fn each_ip_version_has_its_own_rule() {
    assert_eq!(rules("10.1.0.1:80 [fd00::1]:80"), ["80 from 10.1.0.1/32", "80 from fd00::1/128"]);
}

#[test]
fn many_addresses_stand_for_a_private_network_or_for_everybody() {
    let from =
        |prefix: &str, count| (1..=count).map(|last| format!("{prefix}.{last}:443 ")).collect::<String>();
    assert_eq!(rules(&from("10.1.0", 5)), ["443 from 10.1.0.0/24"]);
    assert_eq!(rules(&from("198.51.100", 5))[0].matches("/32").count(), 5);
    assert_eq!(rules(&from("198.51.100", 17)), ["443 from "]);
}
