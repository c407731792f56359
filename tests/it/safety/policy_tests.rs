//! PolicyTests refuse the writes of all clients that would break them. Packets show that a refused write has no effect.

use std::thread;

use appliance_tests::api::Api;
use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::kubectl::kubectl_from;
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use serde_json::{Value, json};

const POLICIES: &str = "/apis/projectcalico.org/v3/globalnetworkpolicies";

/// The host `x` reaches port 443 of `h1`.
const HTTPS: &str =
    "{from: {nets: [172.17.0.9/32]}, to: {selector: ep == 'h1'}, ports: [443], expect: Allow}";

const BROKEN: &str = "172.17.0.9 -> 172.17.0.2:443/tcp: expected Allow, got Deny";

fn test(spec: &str) -> String {
    object("PolicyTest", "name: web", spec).replace("projectcalico.org/v3", "appliance/v1")
}

fn allow(name: &str) -> String {
    policy(name, "order: 10, ingress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}]")
}

fn deny() -> String {
    policy("deny", "order: 1, ingress: [{action: Deny}]")
}

/// An endpoint, a policy that allows HTTPS, and the test for it.
fn tested_policy() -> String {
    [BARE, &allow("https"), &test(&format!("cases: [{HTTPS}]"))].concat()
}

fn apply(testbed: &Testbed, options: &[&str], manifest: &str) -> CommandOutput {
    testbed.node.ctl_with(&[&["apply", "-f", "-"], options].concat(), manifest)
}

/// The final status of a write. While its tests still run, the node asks the client to repeat the request.
fn decision(api: &Api, method: &str, path: &str, body: Option<&Value>) -> u16 {
    eventually("a decision", || api.ask(method, path, body).expect("an answer").status, |code| *code != 503)
}

#[test]
fn every_way_to_write_is_refused() {
    let testbed = Testbed::enforcing(&tested_policy());
    let ctl = |words: &str| testbed.node.ctl_with(&words.split(' ').collect::<Vec<_>>(), &deny());
    let kubectl = |words: &str| {
        kubectl_from(&testbed.h1, &testbed.node, &words.split(' ').collect::<Vec<_>>(), &deny())
    };
    let refused = [
        ctl("create -f -"),
        ctl("apply -f - --atomic"),
        ctl("apply -f - --dry-run=server"),
        ctl("apply -f - --confirm 60s --detach"),
        ctl("delete gnp https"),
        ctl("delete gnp https --dry-run=server"),
        ctl(r#"patch gnp https -p {"spec":{"selector":"has(other)"}}"#),
        kubectl("apply -f -"),
        kubectl("apply --server-side -f -"),
        kubectl("delete globalnetworkpolicies --all"),
        kubectl(r#"patch globalnetworkpolicy https --type merge -p {"spec":{"ingress":null}}"#),
    ];
    for message in refused.map(CommandOutput::failure) {
        assert!(message.contains(&format!("PolicyTest web case 1: {BROKEN}")), "{message}");
        assert!(message.contains("h1 eth0 ingress, HostEndpoint h1-eth0: Deny by "), "{message}");
    }
    let api = Api::new(testbed.node.socket());
    let trial = json!({"metadata": {"name": "t"}, "spec": {"duration": "60s", "delete": [{"kind": "GlobalNetworkPolicy", "name": "https"}]}});
    assert_eq!(decision(&api, "POST", "/apis/appliance/v1/trials", Some(&trial)), 422);
    assert_eq!(decision(&api, "DELETE", POLICIES, None), 422);
    assert!(testbed.reaches(443));
    assert_eq!(ctl("diff -f -").code, 1, "the difference is shown");

    let _ = apply(&testbed, &["--wait", "--skip-tests", "an attack"], &deny()).success();
    assert!(!testbed.reaches(443));
    assert!(ctl("history gnp deny").success().contains("tests skipped: an attack"));
    assert_eq!(ctl("test").code, 1);
    // The old failure blocks neither other changes nor the repair.
    testbed.node.apply(&allow("other"));
    testbed.node.delete("gnp", "deny");
    assert!(testbed.reaches(443));
    assert_eq!(ctl("test").success(), "1 passed, 0 failed\n");
}

#[test]
fn some_failures_only_cause_a_warning() {
    let testbed = Testbed::enforcing(BARE);
    let check = |manifest: &str, warning: &str| {
        let output = apply(&testbed, &["--wait"], manifest);
        assert!(
            output.code == 0
                && output.err.contains(&format!("Warning: PolicyTest web case 1 fails: {warning}")),
            "{output:?}"
        );
    };
    // A new test that fails.
    check(&test(&format!("cases: [{HTTPS}]")), BROKEN);
    testbed.node.apply(&allow("https"));
    // A selector that matches nothing.
    check(&BARE.replace("ep: h1", "ep: other"), "to: no endpoint matches ep == 'h1'");
    assert_eq!(testbed.node.ctl(&["test"]).code, 1);
    testbed.node.apply(BARE);
    assert!(testbed.reaches(443));
    check(&(test(&format!("onFailure: Warn, cases: [{HTTPS}]")) + &deny()), BROKEN);
    assert!(!testbed.reaches(443));
}

#[test]
fn confirmation_is_tested_again() {
    let testbed = Testbed::enforcing(&(tested_policy() + &allow("second")));
    let _ = testbed.node.ctl(&["delete", "gnp", "https", "--confirm", "5m", "--detach"]).success();
    testbed.node.delete("gnp", "second");
    eventually_true("the trial to close the port", || !testbed.reaches(443));
    let trace = |options: &[&str]| {
        testbed.node.ctl(&[&["trace", "--from", "172.17.0.9", "--to", "h1:443"], options].concat())
    };
    assert!(trace(&[]).success().contains("Add --trial for what the hosts do now"));
    assert_eq!(trace(&["--trial"]).code, 1);

    let refused = testbed.node.ctl(&["trial", "confirm", "--at-console"]).failure();
    assert!(refused.contains(BROKEN), "{refused}");
    let _ = testbed.node.ctl(&["trial", "abort"]);
    eventually_true("the stored policy", || testbed.reaches(443));
    assert_eq!(trace(&["--trial"]).err, "--trial: no trial is open\n");
}

#[test]
fn parallel_writers_never_break_a_test() {
    let cluster = Cluster::form(3, seed());
    let names = ["https", "second", "third"];
    let manifest = tested_policy() + &allow("second") + &allow("third");
    for round in 0..20 {
        let _ = cluster.nodes[round % 3].ctl_with(&["apply", "--atomic", "-f", "-"], &manifest).success();
        // Each policy alone allows the connection.
        let mut codes: Vec<u16> = thread::scope(|scope| {
            let delete = |(api, name): (Api, &'static str)| {
                scope.spawn(move || decision(&api, "DELETE", &format!("{POLICIES}/{name}"), None))
            };
            let writers: Vec<_> = cluster.apis().into_iter().zip(names).map(delete).collect();
            writers.into_iter().map(|writer| writer.join().expect("no panic")).collect()
        });
        codes.sort_unstable();
        assert_eq!(codes, [200, 200, 422], "round {round}");
        // In the next round, a member may not know the test yet.
        let _ = cluster.ctl(0, &["delete", "policytest", "web"]).success();
    }
}

#[test]
fn slow_tests_continue_for_the_repeated_request() {
    let testbed = Testbed::enforcing(&[BARE, &policy("all", "ingress: [{action: Allow}]")].concat());
    let api = Api::new(testbed.node.socket());
    let nets: Vec<String> = (1..=50).map(|number| format!("192.0.2.{number}/32")).collect();
    let case = json!({"from": {"nets": nets}, "to": {"endpoint": "h1-eth0"}, "ports": Vec::from_iter(1001..=1050), "expect": "Allow"});
    let with_cases = |name: &str, count: usize| json!({"apiVersion": "appliance/v1", "kind": "PolicyTest", "metadata": {"name": format!("{name}{count}")}, "spec": {"cases": vec![&case; count]}});
    let create =
        |test: &Value| api.ask("POST", "/apis/appliance/v1/policytests", Some(test)).expect("an answer");
    // The size that is too slow depends on the machine.
    let mut responses =
        [8, 16, 32, 64, 128, 250].into_iter().map(|count| (count, create(&with_cases("a", count))));
    let (count, slow) = responses.find(|(_, response)| response.status != 201).expect("a slow run");
    assert_eq!((slow.status, slow.retry_after), (503, Some(1)), "{slow:?}");

    // Twice that size would never be stored if each request began the tests again.
    let _ = apply(&testbed, &[], &with_cases("b", 2 * count).to_string()).success();
}

#[test]
fn large_tests_are_refused_and_abandoned_ones_block_no_write() {
    let testbed = Testbed::enforcing(&tested_policy());
    let api = Api::new(testbed.node.socket());
    let host = |n| {
        object(
            "HostEndpoint",
            &format!("name: m{n}, labels: {{mesh: m}}"),
            &format!("node: m{n}, expectedIPs: [10.1.0.{n}]"),
        )
    };
    let _ = apply(&testbed, &["--atomic"], &(1..=100).map(host).collect::<String>()).success();
    // Each case has 500,000 connections.
    let mesh = |name: &str, cases: usize| {
        let all = json!({"selector": "has(mesh)"});
        let case = json!({"from": all, "to": all, "ports": Vec::from_iter(1001..=1050), "expect": "Deny"});
        json!({"apiVersion": "appliance/v1", "kind": "PolicyTest", "metadata": {"name": name}, "spec": {"cases": vec![case; cases]}})
    };
    let refused = apply(&testbed, &[], &mesh("large", 20).to_string()).failure();
    assert!(refused.contains("10000001 connections to try, and the limit is 10000000"), "{refused}");
    for name in ["first", "second", "third"] {
        let running =
            api.ask("POST", "/apis/appliance/v1/policytests", Some(&mesh(name, 19))).expect("an answer");
        assert_eq!(running.status, 503, "{running:?}");
    }
    assert!(apply(&testbed, &[], &deny()).failure().contains(BROKEN), "the tests of another write run");

    let _ = apply(&testbed, &["--skip-tests", "too large"], &mesh("large", 20).to_string()).success();
    assert!(testbed.node.ctl(&["test"]).err.contains("the limit is 10000000"));
    let _ = apply(&testbed, &[], &allow("second")).success();
    testbed.node.delete("policytest", "large");
}

#[test]
fn files_are_tested_without_a_node() {
    let run = |manifest: &str, format: &str| {
        let mut command = std::process::Command::new(appliance_tests::prerequisites::appliance());
        appliance_tests::ctl::run(
            command.args(["ctl", "--socket", "/missing", "test", "-f", "-", "-o", format]),
            manifest,
        )
    };
    assert_eq!(run(&tested_policy(), "text").success(), "1 passed, 0 failed\n");
    let failed = run(&(tested_policy() + &deny()), "junit");
    assert!(failed.code == 1 && failed.out.contains("<failure message=\"172.17.0.9 -&gt; "), "{failed:?}");
    assert_eq!(run(&test(&format!("cases: [{HTTPS}]")), "text").code, 1, "the selector matches nothing");
    for wrong in [BARE.to_owned(), tested_policy() + &allow("https"), test("cases: []")] {
        assert_eq!(run(&wrong, "text").code, 2, "{wrong}");
    }
    assert_eq!(run(&tested_policy(), "html").code, 2);
}
