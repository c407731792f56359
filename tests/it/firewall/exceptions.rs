//! `deny --except` with real packets.

use appliance_tests::packet_checks::TestHosts;

use super::{assert_has, change, ctl, protected};

#[test]
fn exception_leaves_out_its_clients_and_opens_nothing() {
    let bed = protected();
    let hosts = TestHosts::of(&bed);
    change(&bed.node, "allow 8055/tcp");

    change(&bed.node, "deny 8055-8056/tcp --except 172.17.0.3");
    hosts.check("one IP version", "h2 → h1:8055 ✔, h2 → h1:8056 ✘, x → h1:8055 ✘, h2 → h1/6:8055 ✘");

    change(&bed.node, "deny 8055-8056/tcp --except 172.17.0.3 --remove");
    change(&bed.node, &format!("deny 8055/tcp --except 172.17.0.3,{}", bed.h2.ipv6));
    hosts.check("both", "h2 → h1:8055 ✔, h2 → h1/6:8055 ✔, x → h1:8055 ✘, x → h1/6:8055 ✘");

    change(&bed.node, "deny 8055/tcp --from 172.17.0.3");
    hosts.check("another deny", "h2 → h1:8055 ✘, h2 → h1/6:8055 ✔");
}

#[test]
fn exception_of_an_outgoing_rule_names_servers() {
    let bed = protected();

    change(&bed.node, "deny any --out --to 172.17.0.0/16 --except 172.17.0.3");
    TestHosts::of(&bed).check("outgoing", "h1 → h2:8055 ✔, h1 → x:8055 ✘, h1 → x/6:8055 ✔");
}

#[test]
fn list_is_an_exception_with_its_current_entries() {
    let bed = protected();
    change(&bed.node, "allow 8055/tcp");
    let fill = |address: &str| {
        let set = format!(
            "{{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {{name: monitors, labels: {{role: monitor}}}}, spec: {{nets: [{address}/32]}}}}"
        );
        bed.node.apply(&set);
    };

    fill("172.17.0.3");
    change(&bed.node, "deny 8055/tcp --except role=monitor");
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));

    fill("172.17.0.9");
    assert!(!bed.h2_reaches(8055) && bed.reaches(8055));
}

#[test]
fn overruled_allow_is_advised_an_exception_that_works() {
    let bed = protected();
    change(&bed.node, "deny 8055/tcp");

    let warning = ctl(&bed.node, "allow 8055/tcp --from 172.17.0.3").err;
    assert_has(&warning, &["--except 172.17.0.3"]);

    let advice =
        warning.split_once("for all others: ").and_then(|(_, rest)| rest.lines().next()).expect("a command");
    let _ = bed.node.shell_with_etc("/etc".as_ref(), advice).success();
    bed.node.wait_enforced();
    assert!(bed.h2_reaches(8055) && !bed.reaches(8055));
}
