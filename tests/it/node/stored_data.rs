//! Invalid objects in the store, for example from an older version. The tests write them directly, because the API
//! would reject them.

use appliance_tests::records::put;
use appliance_tests::testbed::{ALLOWING, BARE, Testbed, policy};

#[test]
fn invalid_stored_endpoint_without_an_interface_is_logged() {
    let mut testbed = Testbed::enforcing(BARE);
    assert!(!testbed.reaches(8055));
    testbed.node.stop();
    let path = "/calico/resources/v3/projectcalico.org/hostendpoints";
    put(
        &testbed.node,
        &format!("{path}/eth0"),
        r#"{"apiVersion":"projectcalico.org/v3","kind":"HostEndpoint","metadata":{"name":"eth0","labels":{"foo":"bar"}},
            "spec":{"node":"h1","profiles":["prof1"]}}"#,
    );
    put(&testbed.node, &format!("{path}/aaa"), "this is not even JSON");
    testbed.node.run();
    let line = testbed.node.logged("Validation failed for HostEndpoint eth0");
    assert!(line.contains("WARN") && line.contains("denying its traffic"), "{line}");
    assert!(line.contains("at least one of interfaceName or expectedIPs must be specified"), "{line}");
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the valid endpoint is still enforced");
    let report = testbed.node.current_report();
    assert!(report["status"]["refusals"].to_string().contains("eth0"), "{report:#}");
}

#[test]
fn invalid_stored_object_opens_nothing() {
    let blocking =
        policy("block", "ingress: [{action: Deny, source: {selector: has(blocked)}}, {action: Allow}]");
    let mut testbed = Testbed::enforcing(&format!("{ALLOWING}{blocking}"));
    let endpoint = r#""node":"h1","interfaceName":"eth0","profiles":["projectcalico-default-allow"]"#;
    for (kind, plural, name, spec) in [
        ("GlobalNetworkSet", "globalnetworksets", "list", r#""nets":["172.17.0.9/32","10.0.0.0/33"]"#),
        ("GlobalNetworkSet", "globalnetworksets", "list", r#""nets":{"172.17.0.9/32":true}"#),
        (
            "GlobalNetworkPolicy",
            "globalnetworkpolicies",
            "odd",
            r#""selector":"a ~ b","ingress":[{"action":"Deny"}]"#,
        ),
        ("HostEndpoint", "hostendpoints", "a", &format!(r#"{endpoint},"expectedIPs":["172.17.0.256"]"#)),
        ("HostEndpoint", "hostendpoints", "a", &format!(r#"{endpoint},"ports":7"#)),
    ] {
        assert!(testbed.reaches(8055), "before {spec}");
        testbed.node.stop();
        let metadata = format!(r#""metadata":{{"name":"{name}","labels":{{"blocked":""}}}}"#);
        let object = format!(
            r#"{{"apiVersion":"projectcalico.org/v3","kind":"{kind}",{metadata},"spec":{{{spec}}}}}"#
        );
        put(&testbed.node, &format!("/calico/resources/v3/projectcalico.org/{plural}/{name}"), &object);
        testbed.node.run();
        testbed.node.wait_enforced();
        assert!(!testbed.reaches(8055) && testbed.reaches(22), "{spec}");
        let trace = testbed.node.ctl(&["trace", "--from", "172.17.0.9", "--to", "h1:8055/tcp", "-o", "wide"]);
        assert!(trace.out.starts_with("Deny"), "{spec}: {trace:?}");
        testbed.node.delete(kind, name);
    }
}
