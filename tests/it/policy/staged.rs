//! Staged policies change no verdict, but the node counts what they would deny. Its report also has the settings in use.

use appliance_tests::eventually::eventually;
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::testbed::{ALLOWING, Testbed, object, policy};

#[test]
fn node_reports_what_staged_policies_would_deny() {
    let testbed = Testbed::enforcing(ALLOWING);
    let hosts = TestHosts::of(&testbed);
    let rule = |action: &str, port: u16| {
        format!("{{action: {action}, protocol: TCP, destination: {{ports: [{port}]}}}}")
    };
    let staged = |name: &str, rules: &str| {
        policy(name, &format!("ingress: [{rules}]")).replace("GlobalNet", "StagedGlobalNet")
    };
    testbed.node.apply(
        &[
            policy("p", &format!("ingress: [{}, {{action: Allow}}]", rule("Deny", 8056))),
            // It would replace the policy above.
            staged("p", &format!("{}, {{action: Pass}}", rule("Deny", 8055))),
            staged("unused", &rule("Deny", 8061)),
            object(
                "FelixConfiguration",
                "name: default",
                "logPrefix: all, defaultEndpointToHostAction: Return",
            ),
            object("FelixConfiguration", "name: node.h1", "logPrefix: one"),
        ]
        .concat(),
    );
    hosts.check("staged", "x → h1:8055 ✔, x → h1/6:8055 ✔, x → h1:8056 ✘, x → h1:443 ✔, h1 → x:8055 ✔");

    let report = eventually(
        "two denied connections",
        || testbed.node.report(),
        |report| report["status"]["staged"][0]["packets"] == 2,
    );
    let staged = &report["status"]["staged"];
    assert_eq!((&staged[0]["name"], &staged[1]["name"]), (&"p".into(), &"unused".into()), "{staged:#}");
    assert_eq!(staged[1]["packets"], 0, "{staged:#}");
    let described = testbed.node.ctl(&["describe", "stagedglobalnetworkpolicy", "p"]).success();
    assert!(described.ends_with("Would deny:\n  NODE   PACKETS\n  h1     2\n"), "{described}");

    let settings = report["status"]["settings"].as_array().expect("the settings");
    for (name, value, source) in [
        ("logPrefix", "one", "node.h1"),
        ("defaultEndpointToHostAction", "Return", "default"),
        ("nftablesFilterDenyAction", "Drop", ""),
    ] {
        let setting = settings.iter().find(|setting| setting["name"] == name).expect(name);
        assert_eq!((&setting["value"], setting["source"].as_str().unwrap_or("")), (&value.into(), source));
    }
}
