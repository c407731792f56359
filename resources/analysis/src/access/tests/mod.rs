//! A gateway with a public card, an inner network and containers, and its rows as text.

use appliance_resources::host::listener::{Groups, Listener};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::TCP;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{ReportedAddresses, protection};
use serde_json::json;

use super::*;
use crate::evaluator::tests::objects;
use crate::tracer::{Member, PreparedPolicy};

mod changes;
mod random;
mod scale;
mod services;
mod tables;

/// The host `h<number>` is protected, and SSH stays open.
fn protected(number: u8, labels: &str) -> String {
    format!(
        "HostEndpoint | name: protected-h{number}, labels: {{appliance/protected: 'true', appliance/host: h{number}, \
         appliance/guests: filtered, {labels}}} | node: h{number}, interfaceName: '*', expectedIPs: [203.0.113.{number}]
         FelixConfiguration | name: node.h{number} | failsafeInboundHostPorts: [{{protocol: TCP, port: 22}}], \
         failsafeOutboundHostPorts: []\n"
    )
}

/// A policy with one incoming rule for a TCP port. Policies are evaluated in the order of their names.
fn rule(name: &str, action: &str, port: u16, source: &str) -> String {
    format!(
        "GlobalNetworkPolicy | name: {name} | ingress: [{{action: {action}, protocol: TCP, source: {{{source}}}, \
         destination: {{ports: [{port}]}}}}]\n"
    )
}

fn network(number: u8) -> HostNetwork {
    let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
    let network = json!({
        "interfaces": {
            "eth0": {"addresses": [format!("203.0.113.{number}/24"), format!("2001:db8::{number}/64")]},
            "lan0": {"addresses": ["10.1.0.1/24"]},
        },
        "routing": {"routes": [route("10.1.0.0/24", "lan0"), route("0.0.0.0/0", "eth0"), route("::/0", "eth0")]},
    });
    serde_json::from_value(network).unwrap()
}

/// The same host with Docker, which publishes port 8080.
fn docker_network() -> HostNetwork {
    let mut network = serde_json::to_value(network(1)).unwrap();
    let route = json!({"table": 254, "to": "172.17.0.0/16", "interfaces": ["docker0"]});
    network["routing"]["routes"].as_array_mut().unwrap().insert(0, route);
    network["interfaces"]["docker0"] = json!({"addresses": ["172.17.0.1/16"], "kind": "bridge"});
    network["forwardsIpv4"] = json!(true);
    network["nat"] = json!([{
        "table": "ip nat",
        "conditions": ["local", {"ipv4": true}, {"protocols": [6]}, {"ports": [[8080, 8080]]}],
        "target": {"address": "172.17.0.2", "port": 80, "interface": "docker0"},
    }]);
    serde_json::from_value(network).unwrap()
}

fn inventory(network: HostNetwork) -> Inventory {
    let listeners = [(22, "sshd"), (5432, "postgres"), (6000, "X"), (6001, "X")].map(|(port, name)| {
        Listener { name: name.to_owned(), ..Listener::new(TCP, [0, 0, 0, 0].into(), port) }
    });
    Inventory::new(network, listeners.into(), Groups::new())
}

/// The hosts are h1, h2 and so on.
fn cluster(policy: &str, networks: impl IntoIterator<Item = HostNetwork>) -> PreparedPolicy {
    let always_open = AlwaysOpen::for_node([6443].into(), [].into());
    let member = |(network, number): (HostNetwork, usize)| Member {
        name: format!("h{number}"),
        network,
        always_open: always_open.clone(),
        ..Member::default()
    };

    let mut stored = objects(policy);
    stored.extend(protection::policies());
    stored.iter_mut().for_each(|object| object.set_defaults());
    PreparedPolicy::new(
        stored,
        &ReportedAddresses::default(),
        networks.into_iter().zip(1..).map(member).collect(),
    )
}

fn with(prepared: &PreparedPolicy, policy: &str) -> PreparedPolicy {
    prepared.with_changes(objects(policy).into_iter().map(|object| (object.key(), Some(object))).collect())
}

fn target_text(target: &Target) -> String {
    let program = target.program.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
    format!("{:?} {target}{program}", target.way)
}

#[track_caller]
fn check_lines(found: impl Iterator<Item = String>, expected: &str) {
    let found = Vec::from_iter(found);
    assert!(found.iter().eq(expected.trim().lines().map(str::trim)), "found:\n{}", found.join("\n"));
}
