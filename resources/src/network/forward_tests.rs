//! Which rules run into the policy of Docker on a host with an uplink, two VPNs and a container.

use serde_json::{Value, json};

use super::*;
use crate::Rule;
use crate::nat::Nat;

fn host(more_exceptions: impl IntoIterator<Item = Value>) -> HostNetwork {
    let mut exceptions = vec![
        json!([{"packet": {"interface": "docker0"}}]),
        json!([{"states": ["established"]}]),
        published(80),
    ];
    exceptions.extend(more_exceptions);

    let route = |to, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
    let network = json!({
        "interfaces": {"eth0": {"addresses": ["192.0.2.1/24"]}, "wg0": {}, "wg1": {}, "docker0": {}},
        "routing": {"routes": [
            route("10.8.0.0/24", "wg0"), route("10.9.0.0/24", "wg1"), route("172.17.0.0/16", "docker0"), route("0.0.0.0/0", "eth0"),
        ]},
        "forwardsIpv4": true,
        "forwardPolicies": [{"ipVersion": 4, "bridges": ["docker0"], "exceptions": exceptions}],
    });
    serde_json::from_value(network).unwrap()
}

fn published(port: u16) -> Value {
    json!([{"leaving": "docker0"}, {"packet": {"ports": [[port, port]]}}])
}

/// Whether an Allow from some interfaces to another one is stopped.
fn is_stopped(network: &HostNetwork, on: &[&str], out_on: &str) -> bool {
    let rule =
        json!({"action": "Allow", "source": {"interfaces": on}, "destination": {"interfaces": [out_on]}});
    !network.foreign_drops_of_rule(&serde_json::from_value::<Rule>(rule).unwrap()).is_empty()
}

fn forward(port: u16, to: &str) -> Nat {
    let policy = json!({
        "apiVersion": "appliance/v1", "kind": "NatPolicy", "metadata": {"name": "n"},
        "spec": {"portForward": {"port": port, "toAddress": to, "toPort": 80}},
    });
    Nat::of(&serde_json::from_value(policy).unwrap()).unwrap()
}

#[test]
fn each_named_interface_needs_one_open_path() {
    let network = host([json!([{"packet": {"source": ["10.8.0.0/24"]}}, {"leaving": "eth0"}])]);

    assert!(!is_stopped(&network, &["wg0"], "*"));
    assert!(!is_stopped(&network, &["wg*"], "eth0"));
    assert!(is_stopped(&network, &["wg0", "wg1"], "eth0"));
}

#[test]
fn containers_count_only_where_the_rule_can_be_meant_for_them() {
    let network = host([]);

    assert!(!is_stopped(&network, &[], "eth0"));
    assert!(!is_stopped(&network, &["wg0"], "docker0"));
    assert!(is_stopped(&network, &["wg0"], "*"));
    assert!(is_stopped(&network, &[], "wg0"));
}

#[test]
fn missing_interface_is_stopped_unless_docker_will_create_it() {
    let network = host([]);

    assert!(is_stopped(&network, &["tun0", "docker0"], "*"));
    assert!(!is_stopped(&network, &["br-*", "docker0", "docker_gwbridge"], "*"));
}

#[test]
fn forward_is_judged_by_its_target_and_its_original_port() {
    let network = host([json!([{"states": ["translated"]}, {"originalPorts": [8080, 8080]}])]);
    let is_stopped = |port, to| !network.foreign_drops_of_nat(&forward(port, to)).is_empty();

    assert!(!is_stopped(8080, "10.8.0.2") && is_stopped(8081, "10.8.0.2"));
    assert!(!is_stopped(8081, "172.17.0.2") && !is_stopped(8081, "192.0.2.1"));
    assert!(is_stopped(8081, "192.0.2.7"));
}

#[test]
fn consent_needs_our_rule_in_the_kernel_and_covers_only_its_connections() {
    let agreed = [Nat { past_docker: true, ..forward(8080, "10.8.0.2") }];
    let stopped = |network: &HostNetwork| {
        let network = network.with_consents(&agreed, &[]);
        [8080, 8081].map(|port| !network.foreign_drops_of_nat(&forward(port, "10.8.0.2")).is_empty())
    };

    let mut network = host([]);
    assert_eq!(stopped(&network), [true, true]);

    network.forward_policies[0].accepts_our_mark = true;
    assert_eq!(stopped(&network), [false, true]);
}

#[test]
fn summary_of_many_exceptions_is_small_and_raises_no_alarm() {
    let many_ports = host((1..1_000).map(published)).summary();
    assert_eq!(many_ports.forward_policies[0].exceptions.len(), 3);
    assert!(is_stopped(&many_ports, &["wg0"], "eth0"));

    let many_interfaces = host((0..1_000).rev().map(|n| json!([{"leaving": format!("eth{n}")}]))).summary();
    assert_eq!(many_interfaces.forward_policies[0].exceptions.len(), 1);
    assert!(!is_stopped(&many_interfaces, &["wg0"], "eth0"));
}
