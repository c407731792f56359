//! Manifests in the old format, and what `convert` prints.

use appliance_resources::yaml;
use serde_json::json;

use super::*;

#[track_caller]
fn check(old: &str, new: &str) {
    assert_eq!(converted(old).map(|new| yaml::write(&new)).unwrap_or_else(|why| why.message), new);
}

fn converted(old: &str) -> Result<Value, YamlError> {
    Ok(convert(&yaml::document(old)?.unwrap(), true)?.0.to_value())
}

#[test]
fn endpoint_is_named_after_its_node() {
    check(
        "apiVersion: v1
kind: hostEndpoint
metadata: {name: eth0, node: Host1, labels: {role: web}}
spec: {interfaceName: eth0, expectedIPs: [192.0.2.1], profiles: [k8s_ns.prod], ports: [{name: http, protocol: tcp, port: 80}]}",
        "apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata:
  labels:
    role: web
  name: host1.eth0
spec:
  expectedIPs:
  - 192.0.2.1
  interfaceName: eth0
  node: host1
  ports:
  - name: http
    port: 80
    protocol: TCP
  profiles:
  - kns.prod
",
    );
}

#[test]
fn tags_become_selectors_and_single_ranges_lists() {
    check(
        "apiVersion: v1
kind: policy
metadata: {name: allow.web}
spec:
  order: 10
  selector: calico/k8s_ns == 'a'
  ingress:
  - action: allow
    protocol: tcp
    source: {tag: office, selector: a == 'b' || c == 'd', net: 10.1.2.3/8}
    destination: {ports: [80, '90:95']}
  - action: pass
    source: {notTag: partners}",
        "apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata:
  labels:
    projectcalico.org/tier: default
  name: allow-web-6318df38
spec:
  ingress:
  - action: Allow
    destination:
      ports:
      - 80
      - 90:95
    protocol: TCP
    source:
      nets:
      - 10.0.0.0/8
      selector: (a == 'b' || c == 'd') && office == ''
  - action: Pass
    source:
      notSelector: partners == ''
  order: 10
  selector: projectcalico.org/namespace == 'a'
  tier: default
  types:
  - Ingress
",
    );
}

#[test]
fn other_kinds_are_converted() {
    for (kind, metadata, spec, expected) in [
        (
            "profile",
            "{name: web, tags: [front], labels: {a: b}}",
            "{egress: [{action: allow}]}",
            json!({"egress": [{"action": "Allow"}], "labelsToApply": {"a": "b", "front": ""}}),
        ),
        (
            "bgpPeer",
            "{scope: node, node: n1, peerIP: 'aa:bb::'}",
            "{asNumber: 64512}",
            json!({"node": "n1", "peerIP": "aa:bb::", "asNumber": 64512}),
        ),
        (
            "node",
            "{name: N1}",
            "{bgp: {ipv4Address: 10.0.0.1/24}}",
            json!({"bgp": {"ipv4Address": "10.0.0.1/24"}}),
        ),
        (
            "ipPool",
            "{cidr: 10.65.1.0/16}",
            "{ipip: {enabled: true, mode: cross-subnet}, nat-outgoing: true}",
            json!({"cidr": "10.65.0.0/16", "ipipMode": "CrossSubnet", "natOutgoing": true}),
        ),
        (
            "workloadEndpoint",
            "{name: eth0, node: n1, orchestrator: k8s, workload: prod.web-0, activeInstanceID: c1}",
            "{interfaceName: cali1, ipNetworks: [10.65.0.2/32]}",
            json!({"pod": "web-0", "endpoint": "eth0", "containerID": "c1", "orchestrator": "k8s"}),
        ),
    ] {
        let old = format!("apiVersion: v1\nkind: {kind}\nmetadata: {metadata}\nspec: {spec}");
        let new = converted(&old).unwrap_or_else(|why| panic!("{old}: {why}"));
        for (field, value) in expected.as_object().unwrap() {
            assert_eq!(new["spec"][field], *value, "{new}");
        }
    }
}

#[test]
fn unknown_kinds_fields_and_versions_are_refused() {
    check(
        "{apiVersion: v1, kind: tier, metadata: {name: a}}",
        "conversion for the resource type 'tier' is not supported",
    );
    check(
        "{apiVersion: projectcalico.org/v3, kind: Tier}",
        "unknown resource type (Tier) and/or version (projectcalico.org/v3); convert reads v1",
    );
}

#[test]
fn no_condition_is_lost_because_of_its_type() {
    let old = "apiVersion: v1\nkind: policy\nmetadata: {name: 007}\nspec:\n  order: 10\n  preDNAT: yes\n  ingress:\n  - source: SOURCE\n";
    let new = converted(&old.replace("SOURCE", "{nets: 10.0.0.0/8, tag: 1.10}")).unwrap();
    let source = json!({"nets": ["10.0.0.0/8"], "selector": "1.10 == ''"});
    assert_eq!(new["metadata"]["name"], "007");
    assert_eq!(
        (&new["spec"]["ingress"][0]["source"], &new["spec"]["applyOnForward"]),
        (&source, &json!(true))
    );
    for wrong in ["{selector: [a]}", "{tag: [a]}", "{selector: !has(a)}"] {
        assert_eq!(converted(&old.replace("SOURCE", wrong)).unwrap_err().line, 8, "{wrong}");
    }
    assert_eq!(
        converted("apiVersion: v1\nkind: policy\nmetadata: {name: a}\nselector: a == 'b'").unwrap_err().line,
        4
    );
}
