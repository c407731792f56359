//! The commands for the networks that the end-to-end tests do not build.

use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{ReportedAddresses, protection};
use serde_json::{Value, json};

use super::*;
use crate::evaluator::tests::objects;
use crate::tracer::Member;

/// Node N has the bridge `cni0`, flannel's tunnel, and the fields of `more`.
fn node(number: usize, more: &Value) -> HostNetwork {
    let mut network = json!({
        "interfaces": {
            "eth0": {"addresses": [format!("192.168.1.{number}/24")]},
            "cni0": {"addresses": [format!("10.42.{number}.1/24")], "kind": "bridge"},
            "flannel.1": {},
        },
        "routing": {"routes": [{"table": 254, "to": "0.0.0.0/0", "interfaces": ["eth0"]}]},
        "forwardsIpv4": true,
        "hasKubernetesRules": true,
    });
    appliance_resources::patch::merge(&mut network, more);
    serde_json::from_value(network).unwrap()
}

/// The advice for a change that protects these nodes with these labels, and closes their forwarding.
fn advice(nodes: &[Value], labels: &str) -> Vec<String> {
    let member = |(more, number)| Member {
        name: format!("h{number}"),
        network: node(number, more),
        is_restricted: more["isRestricted"] == true,
        always_open: AlwaysOpen::for_node([7443].into(), [].into()),
        ..Member::default()
    };
    let records = (1..=nodes.len()).flat_map(|number| objects(&format!("Node | name: h{number} | ")));
    let mut stored = Vec::from_iter(records.chain(protection::policies()));
    stored.iter_mut().for_each(|object| object.set_defaults());
    let before = PreparedPolicy::new(
        stored,
        &ReportedAddresses::default(),
        nodes.iter().zip(1..).map(member).collect(),
    );

    let endpoints = (1..=nodes.len()).flat_map(|number| {
        objects(&format!(
            "HostEndpoint | name: protected-h{number}, labels: {{appliance/protected: 'true', appliance/host: h{number}, \
             appliance/forward: closed, {labels}}}, annotations: {{appliance/pods: filtered}} | node: h{number}, interfaceName: '*', expectedIPs: [192.168.1.{number}]"
        ))
    });
    let after = before.with_changes(endpoints.map(|endpoint| (endpoint.key(), Some(endpoint))).collect());

    let advice = KubernetesAdvice::new(&before, &after, &BTreeMap::new(), &|| true);
    let texts = advice.into_iter().flat_map(|advice| advice.messages).map(|message| message.to_string());
    texts.filter_map(|text| Some(text.split_once("appliance ")?.1.to_owned())).collect()
}

#[test]
fn known_pod_network_needs_two_commands() {
    let declared = json!({"podNetworks": ["10.42.0.0/16", "fd42::/56"]});
    let expected = [
        "allow kubeadm,metallb,8472/udp --from 10.42.0.0/16,fd42::/56 --from role=k8s --to role=k8s",
        "allow any --forward --on cni0,flannel.1 --at role=k8s",
    ];
    assert_eq!(advice(&[declared.clone(), declared], "role: k8s"), expected);
}

#[test]
fn routed_pods_are_forwarded_by_their_network() {
    let routed = json!({"podNetworks": ["10.42.0.0/16"], "interfaces": {"flannel.1": null}});

    assert_eq!(
        advice(&[routed.clone(), routed], "")[1],
        "allow any --forward --from h1,h2,10.42.0.0/16 --at h1,h2"
    );
}

#[test]
fn subnets_of_calico_are_found_in_the_routes_of_the_other_node() {
    let node = |own: u8, to_other: &str| {
        let route = |to: &str, interface| json!({"table": 254, "to": to, "interfaces": [interface]});
        let routes = [
            route(&format!("10.42.{own}.5/32"), "cali1"),
            route(to_other, "eth0"),
            route("0.0.0.0/0", "eth0"),
        ];
        json!({"interfaces": {"cni0": null, "flannel.1": null, "cali1": {"kind": "veth"}}, "routing": {"routes": routes}})
    };
    let forwards = |command: &&String| command.contains("--forward");

    let commands = advice(&[node(1, "10.42.2.0/26"), node(2, "10.42.1.0/26")], "");
    let expected = "allow any --forward --from h1,h2,10.42.1.0/26,10.42.2.0/26 --at h1,h2";
    assert_eq!(commands.iter().find(forwards).unwrap(), expected);

    // Such a route also leads to the office, and a rule for the interfaces alone would not work.
    let commands = advice(&[node(1, "10.0.0.0/8"), node(2, "10.0.0.0/8")], "");
    assert_eq!((commands.len(), commands.iter().find(forwards)), (2, None));
}

#[test]
fn network_is_not_named_if_it_has_other_machines_or_only_one_node_claims_it() {
    let with = |net: &str| json!({"podNetworks": [net]});

    for nodes in
        [[with("192.168.0.0/16"), with("192.168.0.0/16")], [with("10.42.0.0/16"), with("203.0.113.0/24")]]
    {
        let commands = advice(&nodes, "role: k8s");
        assert_eq!(commands.len(), 3);
        assert!(commands.iter().all(|command| !command.contains(".0/")), "{commands:?}");
    }
}

#[test]
fn label_that_says_nothing_about_kubernetes_does_not_name_the_nodes() {
    assert!(advice(&[json!({}), json!({})], "site: berlin")[0].ends_with("--from h1,h2 --to h1,h2"));
}

#[test]
fn pods_reach_all_ports_of_a_node_that_has_the_addresses_of_services() {
    let ipvs = json!({"interfaces": {"kube-ipvs0": {"addresses": ["10.43.0.1/32"]}}, "podNetworks": ["10.42.0.0/16"]});

    assert_eq!(advice(&[ipvs.clone(), ipvs], "role: k8s")[1], "allow any --on cni0,flannel.1 --to role=k8s");
}

#[test]
fn restricted_host_gets_neither_itself_nor_a_network_into_the_rules() {
    let lying = json!({"isRestricted": true, "podNetworks": ["128.0.0.0/8"]});
    let commands = advice(&[json!({}), lying], "role: k8s");

    assert_eq!(commands[0], "allow kubeadm,metallb,8472/udp --from h1 --to h1");
    assert!(commands.iter().all(|command| !command.contains("128.")), "{commands:?}");
}

#[test]
fn pods_at_unknown_interfaces_are_named_by_their_network() {
    let unknown = json!({"interfaces": {"cni0": null, "flannel.1": null}, "podNetworks": ["10.42.0.0/16"]});

    assert_eq!(advice(&[unknown], "")[1], "allow any --forward --from h1,10.42.0.0/16 --at h1");
}

#[test]
fn other_host_gets_no_advice() {
    let plain = json!({"interfaces": {"cni0": null, "flannel.1": null}, "hasKubernetesRules": false});

    assert!(advice(&[plain], "").is_empty());
}
