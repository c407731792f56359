//! `describe`: what an object selects, and which hosts enforce it.

use appliance_resources::Kind;
use serde_json::json;

use super::get::stripped;
use super::*;

const SET: &str = "\
apiVersion: projectcalico.org/v3
kind: GlobalNetworkSet
metadata:
  name: customers
  labels: {who: customer}
spec:
  nets: [10.1.0.0/16]
";

const POLICY: &str = "\
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata:
  name: allow-http
spec:
  selector: type == 'database' || tls == 'yes'
  ingress:
  - action: Allow
    protocol: TCP
    source: {selector: who == 'customer'}
";

const PROFILE: &str = "\
apiVersion: projectcalico.org/v3
kind: Profile
metadata:
  name: prof1
spec:
  labelsToApply: {tls: 'yes'}
";

/// `endpoint1` is enforced on host1. The node of `endpoint3`, which has its label from a profile, sends no reports.
fn cluster() -> TestNode {
    let hep3 = format!("{HEP3}  profiles: [prof1]\n");
    let node = TestNode::with(&[HEP1, HEP2, &hep3, SET, POLICY, PROFILE]);
    let report = json!({"kind": "NodeReport", "apiVersion": "appliance/v1", "metadata": {"name": "host1"}, "status": {
        "revision": 41, "state": "Enforcing", "endpoints": [
            {"kind": "HostEndpoint", "name": "endpoint1", "interfaces": ["eth0"], "state": "up",
             "ingressPolicies": ["admin/first", "default/allow-http"], "egressPolicies": ["admin/first"],
             "profiles": ["prof1", "prof2"]},
            {"kind": "HostEndpoint", "name": "endpoint2", "state": "error", "reason": "no interface"}]}});
    node.api.state().put(Kind::NodeReport, report);
    let addresses = json!({"host1": {"eth0": ["10.0.0.1", "fd00::1"], "eth1": ["10.1.0.1"]}});
    node.api.state().cluster.insert("GET /cluster/addresses".to_string(), vec![(200, addresses)]);
    node
}

/// The output without the lines that every object has.
fn described(node: &TestNode, words: &str) -> String {
    let result = node.ctl(&format!("describe {words}"), "");
    assert_eq!((result.status, result.err.as_str()), (0, ""), "{result:?}");
    let spec = result.out.find("\nSpec:\n").expect("a spec");
    let lines = stripped(&result.out[spec + 1..]);
    lines.lines().skip(1).skip_while(|line| line.starts_with(' ')).map(|line| format!("{line}\n")).collect()
}

#[test]
fn endpoint_has_its_policies_in_order() {
    let node = cluster();
    let expected = "\
Addresses:   10.0.0.1, fd00::1 (reported by node host1)
Enforced:    yes, by node host1 at revision 41
Interfaces:  eth0
Policies:
  DIRECTION   TIER      POLICY       TRAFFIC
  ingress     admin     first
  ingress     default   allow-http   host
  egress      admin     first
Profiles:    prof1, prof2
";
    assert_eq!(described(&node, "hep endpoint1"), expected);
    assert!(described(&node, "hep endpoint2").contains("\nEnforced:    no: no interface\n"));
    let silent = "\nEnforced:    no: no node with the name host3 has sent a report\n";
    assert!(described(&node, "hep endpoint3").ends_with(silent));
}

#[test]
fn endpoint_has_its_addresses_and_their_source() {
    let node = cluster();
    let addresses = |name: &str| described(&node, &format!("hep {name}")).lines().next().map(str::to_string);
    let silent = "Addresses:   none, because there are no expectedIPs and node host3 reports none for eth1";
    assert_eq!(addresses("endpoint3").as_deref(), Some(silent));
    let configured = "Addresses:   10.0.0.1, fd00::1 (from expectedIPs)";
    assert_eq!(addresses("endpoint2").as_deref(), Some(configured));
}

#[test]
fn policy_has_its_endpoints_and_their_hosts() {
    let node = cluster();
    let expected = "\
Selects:
  ENDPOINT                  NODE    ENFORCED   REVISION   REASON
  HostEndpoint(endpoint1)   host1   yes        41
  HostEndpoint(endpoint3)   host3   no                    no node with the name host3 has sent a report
";
    assert_eq!(described(&node, "gnp allow-http"), expected);
    assert_eq!(described(&node, "profile prof1"), expected);
    node.api.state().revision = 99;
    assert_eq!(node.ctl("label gnp allow-http changed=yes", "").status, 0);
    let behind = described(&node, "gnp allow-http");
    assert!(
        behind.contains("no         41         the node is at revision 41, the change at 100\n"),
        "{behind}"
    );
}

#[test]
fn staged_policy_has_the_packets_that_it_would_deny() {
    let node = cluster();
    let staged = POLICY.replace("GlobalNetworkPolicy", "StagedGlobalNetworkPolicy");
    assert_eq!(node.ctl("apply -f -", &staged).status, 0);
    let count = json!({"kind": "StagedGlobalNetworkPolicy", "name": "allow-http", "packets": 12});
    let report = json!({"kind": "NodeReport", "metadata": {"name": "host1"}, "status": {"staged": [count]}});
    node.api.state().put(Kind::NodeReport, report);
    let expected = "Would deny:\n  NODE    PACKETS\n  host1   12\n";
    assert_eq!(described(&node, "stagedglobalnetworkpolicy allow-http"), expected);
}

#[test]
fn set_has_its_policies_and_their_hosts() {
    let node = cluster();
    let expected = "\
Used by:
  POLICY                            RULES
  GlobalNetworkPolicy(allow-http)   ingress 1
Enforced by:
  NODE    ENFORCED   REVISION   REASON
  host1   yes        41
  host3   no                    no node with the name host3 has sent a report
";
    assert_eq!(described(&node, "globalnetworkset customers"), expected);
    assert_eq!(node.ctl("label globalnetworkset customers who=me --overwrite", "").status, 0);
    let unused = "Used by:     nothing\nEnforced by: nothing\n";
    assert_eq!(described(&node, "globalnetworkset customers"), unused);
}

#[test]
fn tier_has_its_policies_in_order() {
    let later = GNP1.replace("mypolicy1", "later").replace("order: 100", "order: 200.5");
    let last = GNP1.replace("mypolicy1", "a-last").replace("  order: 100\n", "");
    let node = TestNode::with(&[TIER_ADMIN, &last, &later, GNP1]);
    node.api
        .state()
        .put(Kind::Tier, json!({"kind": "Tier", "metadata": {"name": "default"}, "spec": {"order": 1}}));
    let expected = "\
Policies:
  POLICY                           ORDER
  GlobalNetworkPolicy(mypolicy1)   100
  GlobalNetworkPolicy(later)       200.5
  GlobalNetworkPolicy(a-last)
";
    assert_eq!(described(&node, "tier default"), expected);
    assert_eq!(described(&node, "tier admin"), "Policies:    nothing\n");
}

#[test]
fn other_kinds_have_their_fields_and_errors_have_no_nil() {
    let node = TestNode::new();
    let object =
        json!({"kind": "Node", "metadata": {"name": "n1"}, "spec": {"addresses": [{"address": "10.0.0.1"}]}});
    node.api.state().put(Kind::Node, object);
    let shown = node.ctl("describe node n1 nosuch", "");
    assert!(shown.out.starts_with("Name:        n1\nKind:        Node\n"), "{shown:?}");
    assert!(shown.out.ends_with("Spec:\n  addresses:\n  - address: 10.0.0.1\n"), "{shown:?}");
    assert_eq!((shown.status, shown.err.as_str()), (1, "resource does not exist: Node(nosuch)\n"));
    assert_eq!(node.ctl("describe tier", ""), result(1, "", "specify the name of a Tier\n"));
}

#[test]
fn kinds_without_effect_have_a_note() {
    let node = TestNode::with(&["{apiVersion: projectcalico.org/v3, kind: BGPFilter, metadata: {name: f}}"]);
    let out = node.ctl("describe bgpfilter f", "").out;
    assert!(
        out.contains("Note:        BGPFilter objects are stored, but have no effect on packets: "),
        "{out}"
    );
}

#[test]
fn policy_with_a_namespace_selector_selects_no_host_endpoint() {
    let node = cluster();
    assert!(described(&node, "gnp allow-http").contains("HostEndpoint(endpoint1)"));
    assert_eq!(node.ctl("apply -f -", &format!("{POLICY}  namespaceSelector: all()\n")).status, 0);
    assert!(!described(&node, "gnp allow-http").contains("HostEndpoint"));
}

#[test]
fn pipe_gets_no_escape_sequence_of_a_user_but_the_separators_of_its_own_template() {
    let set = SET.replace("labels: {who: customer}", r#"annotations: {note: "\e[2Ja\u009b2J"}"#);
    let node = TestNode::with(&[&set]);

    for (words, expected) in [
        ("describe globalnetworkset customers", "note= [2Ja\\u009b2J"),
        ("get globalnetworkset customers -o json", r#""\u001b[2Ja\u009b2J""#),
        (
            r#"get globalnetworkset customers -o go-template={{range(.)}}{{.Annotations.note}}{{"\x00"}}{{end}}"#,
            " [2Ja\\u009b2J\0",
        ),
    ] {
        let result = node.ctl(words, "");
        assert!(result.out.contains(expected), "{words}: {result:?}");
    }
}
