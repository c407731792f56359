//! `status`, its list of ports, `cluster check`, the metrics and the data of the web page agree with each other and with packets.

use crate::cluster::wait_quorum_lost;

use appliance_tests::clocks::set_clock_offset;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::{program, run};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::node::Node;
use appliance_tests::prerequisites::appliance;
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, Testbed, object};
use appliance_tests::trials::trial_name;
use serde_json::Value;

use super::{assert_has, change, ctl, protected};

/// No rule opens this port.
const PORT: u16 = 8055;

/// The row of a table that has this port.
const ROW: &str = "8055-8057/tcp";

const PROTECT: &str = "protect --yes --ssh-port 22";

/// The two headlines of a `cluster check` that succeeds.
const HEALTHY: &str = "The cluster of 1 host is healthy";
const NO_FINDING: &str = "not all hosts are known to be protected: h1";

/// What the clients show about h1.
struct Shown {
    state: &'static str,
    status: &'static str,
    /// The column STATE of `status --all`.
    in_table: &'static str,
    is_port_open: bool,
    check: &'static str,
    /// The value of `appliance_unprotected`.
    unprotected: u8,
}

const PROTECTED: Shown = Shown {
    state: "Protected",
    status: "protected",
    in_table: "* protected",
    is_port_open: false,
    check: HEALTHY,
    unprotected: 0,
};
const OPEN: Shown = Shown {
    state: "Open",
    status: "NOT protected",
    in_table: "x open",
    is_port_open: true,
    check: "h1 is unprotected",
    unprotected: 1,
};
const PARTIAL: Shown = Shown {
    state: "Partial",
    status: "NOT fully protected",
    in_table: "! partly open",
    is_port_open: true,
    check: NO_FINDING,
    unprotected: 0,
};
const ON_TRIAL: Shown = Shown {
    state: "OnTrial",
    status: "protected only on trial",
    in_table: "! on trial",
    check: "only on trial",
    ..PROTECTED
};
const OBSERVED: Shown =
    Shown { state: "Observed", status: "NOT protected, only observed", in_table: "x observed", ..OPEN };
const DISARMED: Shown = Shown {
    state: "Disarmed",
    status: "NOT protected, disarmed",
    in_table: "x disarmed",
    check: "appliance arm",
    ..OPEN
};

fn json(node: &Node, command: &str) -> Value {
    serde_json::from_str(&ctl(node, &format!("{command} -o json")).out).expect("JSON")
}

fn metrics(node: &Node) -> String {
    program(
        "curl",
        &["-sf", "--unix-socket", &node.socket().display().to_string(), "http://localhost/metrics"],
    )
    .success()
}

fn wait_for_check(node: &Node, text: &str) {
    let check = eventually(text, || ctl(node, "cluster check"), |check| check.out.contains(text));
    assert_eq!(check.code == 0, [HEALTHY, NO_FINDING].contains(&text), "{check:?}");
}

#[track_caller]
fn assert_shown(node: &Node, shown: &Shown) {
    eventually(
        shown.state,
        || node.report(),
        |report| report["status"]["hostState"]["protection"] == shown.state,
    );
    let state = &json(node, "status")["hosts"][0]["hostState"];
    assert_eq!(state["protection"], shown.state);
    assert_eq!(&json(node, "cluster status")["members"][0]["hostState"], state);

    let status = ctl(node, "status -o wide").success();
    assert_has(&status, &[&format!("h1 is {}", shown.status)]);
    assert_has(&ctl(node, "status --all").success(), &[&format!("h1 {}", shown.in_table)]);
    let row = status.lines().find(|line| line.trim_start().starts_with(ROW)).expect(&status);
    assert_has(row, &[if shown.is_port_open { "- any" } else { "- nobody" }]);

    wait_for_check(node, shown.check);
    let metrics = metrics(node);
    assert_has(&metrics, &[&format!("appliance_host_state{{state=\"{}\"}} 1", shown.state)]);
    assert!(metrics.contains(&format!("\nappliance_unprotected {}", shown.unprotected)), "{metrics}");
}

#[test]
fn endpoint_for_a_missing_interface_leaves_the_host_open() {
    let testbed = Testbed::new();
    testbed.node.apply(&object("HostEndpoint", "name: e", "node: h1, interfaceName: eno1"));
    assert_has(&ctl(&testbed.node, "status").success(), &["there is no interface eno1"]);
    assert_shown(&testbed.node, &OPEN);
    assert!(testbed.reaches(PORT));
}

#[test]
fn second_interface_is_a_gap_that_the_preview_of_protect_closes() {
    let testbed = Testbed::enforcing(BARE);
    assert_shown(&testbed.node, &PROTECTED);
    testbed.lan.plug(&testbed.h1.namespace, "eth1", 101);
    testbed.h1.add_address("eth1", [172, 17, 0, 99].into());
    assert_shown(&testbed.node, &PARTIAL);

    let preview = change(&testbed.node, PROTECT);
    assert_has(&preview, &[&format!("- {ROW} anyone on eth1 nobody")]);
    assert!(!preview.contains("Problem"), "{preview}");
    assert_shown(&testbed.node, &PROTECTED);
}

#[test]
fn unfiltered_ipv6_is_a_gap_also_on_trial() {
    let testbed = protected();
    let setting = object("FelixConfiguration", "name: default", "ipv6Support: false");
    let shown = Shown { check: "accepts all traffic over IPv6", ..PARTIAL };
    let _ = testbed.node.ctl_with(&["apply", "-f", "-", "--confirm", "10m", "--detach"], &setting).success();
    assert_shown(&testbed.node, &shown);
    assert!(testbed.reaches6(PORT));
    change(&testbed.node, "trial abort");
    assert_shown(&testbed.node, &PROTECTED);
    testbed.node.apply(&setting);
    assert_shown(&testbed.node, &shown);
    assert!(testbed.reaches6(PORT) && !testbed.reaches(PORT));
}

#[test]
fn observed_and_disarmed_hosts_are_unprotected() {
    let testbed = protected();
    change(&testbed.node, &format!("{PROTECT} --observe"));
    assert_shown(&testbed.node, &OBSERVED);
    assert!(testbed.reaches(PORT));

    change(&testbed.node, PROTECT);
    let host = program("uname", &["-n"]).success();
    let mut disarm = testbed.h1.namespace.command(&appliance().display().to_string());
    disarm.args(["disarm", "--for", "10m", "--reason", "test", "--yes-open", host.trim(), "--data-dir"]);
    let _ = run(disarm.arg(testbed.node.data_dir()), "").success();
    assert_shown(&testbed.node, &DISARMED);
    assert!(testbed.reaches(PORT));
}

#[test]
fn node_without_enforcement_is_open_but_no_finding() {
    let testbed = Testbed::with(&["--no-enforce"]);
    assert_shown(&testbed.node, &Shown { check: NO_FINDING, unprotected: 0, ..OPEN });
}

#[test]
fn trial_counts_only_while_the_host_enforces_it() {
    let mut testbed = protected();
    change(&testbed.node, "unprotect --confirm 10m --detach");
    assert_shown(&testbed.node, &OPEN);
    assert!(testbed.reaches(PORT));

    testbed.node.stop();
    testbed.node.run();
    assert_shown(&testbed.node, &PROTECTED);
    assert_has(&ctl(&testbed.node, "status").success(), &["is not active on h1"]);
    assert!(!testbed.reaches(PORT));
}

#[test]
fn expired_trial_of_protect_is_shown_until_the_next_protect() {
    const EXPIRED: &str = "has expired without a confirmation";
    let mut testbed = Testbed::new();
    testbed.node.restart_with_test_clock();
    let node = &testbed.node;
    let started = change(node, &format!("{PROTECT} --confirm 1h --detach"));
    node.skip_trial(&trial_name(&started));
    wait_for_check(node, EXPIRED);
    eventually_true("the end of the trial", || ctl(node, "get trials").out.contains("Expired"));
    for command in ["status", "status --all", "cluster check"] {
        assert_has(&ctl(node, command).out, &[EXPIRED]);
    }

    change(node, &format!("{PROTECT} --confirm 10m --detach"));
    assert_shown(node, &ON_TRIAL);
    assert!(!ctl(node, "status").success().contains(EXPIRED));
    change(node, "trial confirm --at-console");
    assert_shown(node, &PROTECTED);
}

#[test]
fn policy_test_that_fails_after_an_expiry_or_skipped_tests_is_a_finding() {
    const FAILS: &str = "PolicyTest(closed) case 1 fails";
    let mut testbed = protected();
    let clock = testbed.node.adjustable_clock();
    let node = &testbed.node;
    node.apply(
        "{apiVersion: appliance/v1, kind: PolicyTest, metadata: {name: closed}, spec: {cases: [\
         {from: {nets: [172.17.0.9/32]}, to: {endpoint: protected-h1}, ports: [8055], expect: Deny}]}}",
    );
    change(node, "allow 8055/tcp --skip-tests urgent");
    wait_for_check(node, FAILS);
    assert!(metrics(node).contains("\nappliance_policy_tests_failing 1"));
    change(node, "deny 8055/tcp --from 172.17.0.9 --for 1h");
    wait_for_check(node, HEALTHY);

    set_clock_offset(&clock, 3_660);
    wait_for_check(node, FAILS);
}

#[test]
fn host_without_its_cluster_may_have_an_old_policy() {
    let mut cluster = Cluster::form_with(2, Options { seed: seed(), enforce: true, ..Options::default() });
    let protect = || cluster.ctl(0, &["protect", "--all", "--yes", "--wait"]);
    let _ = cluster.eventually("the feature level to rise", protect, |output| output.code == 0);
    let of_other = || json(&cluster.nodes[1], "cluster status")["members"][0]["hostState"].clone();
    cluster.eventually("the state of h1", of_other, |state| {
        *state == serde_json::json!({"protection": "Protected"})
    });

    cluster.nodes[0].kill();
    let node = &cluster.nodes[1];
    wait_quorum_lost(&cluster, 1);
    assert_has(&ctl(node, "status").success(), &["h2 is protected", "its rules may be old"]);
    assert_has(&ctl(node, "status h1").success(), &["h1 is not answering"]);
    eventually_true("the metric", || metrics(node).contains("\nappliance_policy_may_be_old 1"));
}
