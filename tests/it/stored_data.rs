//! Invalid objects in the store, for example from an older version. The tests write them directly, because the API
//! would reject them.

use appliance_tests::records::put;

use crate::testbed::{BARE, Testbed};

#[test]
fn invalid_stored_endpoint_is_logged_and_ignored() {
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
    assert!(line.contains("WARN") && line.contains("treating as missing"), "{line}");
    assert!(line.contains("at least one of interfaceName or expectedIPs must be specified"), "{line}");
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the valid endpoint is still enforced");
    let report = testbed.node.current_report();
    assert!(report["status"]["refusals"].to_string().contains("eth0"), "{report:#}");
}
