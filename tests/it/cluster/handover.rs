//! `join --keep-rules`: a single host brings its rules along, and they apply to no other host.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use appliance_tests::closed_port::assert_closed_during;
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually_true, within};
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::testbed::{BARE, object, policy};
use serde_json::{Value, json};

use super::join_and_leave::{OTHER, TwoClusters, token_in};

/// Admits SSH only from `h2`.
const PROTECT: &str = "protect --ssh-port 22 --ssh-from 172.17.0.3 --yes";

/// A host reports a handover without a result only after 10 s.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);

fn run(node: &Node, lines: &[&str]) {
    for line in lines {
        let _ = node.ctl(&Vec::from_iter(line.split(' ').chain(["--wait"]))).success();
    }
}

impl TwoClusters {
    fn join_with_token(&self, token_flags: &[&str]) -> CommandOutput {
        let token = self.other.ctl(&[&["token", "create"], token_flags].concat()).success();
        self.testbed.node.ctl_with(&["join", OTHER, "--keep-rules"], &token)
    }

    fn x_reaches_h2(&self, port: u16) -> bool {
        packets::tcp(&self.testbed.x.namespace, self.testbed.h2.ipv4.into(), port)
    }

    fn wait_for_hold(&self) {
        // A host that is still comparing the rules has not yet reported what they would open.
        let hold = || {
            let response = self.other.api().ask("GET", "/apis/appliance/v1/nodereports/h1", None).ok()?;
            let opens = response.body["status"]["lostChanges"]["opens"].as_str()?.to_owned();
            Some((opens, self.other.ctl(&["cluster", "resume"]).err))
        };
        within(HOLD_TIMEOUT, "h1 to keep its rules", hold, |hold| {
            hold.as_ref().is_some_and(|(opens, question)| {
                !opens.is_empty() && question.contains("by those that the cluster has now: h1.")
            })
        });
    }

    /// `--wait` returns when each host enforces the change.
    fn wait_until_following(&self) {
        run(&self.other, &["block 192.0.2.9"]);
    }

    fn saved(&self, name: &str) -> String {
        fs::read_to_string(self.testbed.node.data_dir().join(name)).expect("the saved file")
    }
}

#[test]
fn host_keeps_its_verdicts_and_changes_none_of_another_host() {
    let two = TwoClusters::start();
    let bed = &two.testbed;
    run(&two.other, &["protect --label role=web --yes", "allow 8060/tcp --from role=web --to h2"]);
    run(
        &bed.node,
        &[
            &format!("{PROTECT} --label role=web --outgoing closed --forward closed"),
            "allow 443/tcp --to all",
            "deny 443/tcp --from 172.17.0.3",
            "allow 8056/tcp --to role=web --for 1h",
            "allow 8057/tcp --from all --from role=web",
            "allow 8057/tcp --from role=nobody",
            "allow 8060/tcp --out --from all",
            "port-forward 9000/tcp --to :8057 --at all",
        ],
    );
    for (node, client) in [(&bed.node, "172.17.0.9"), (&two.other, "192.0.2.1")] {
        let _ =
            node.ctl_with(&["allow", "8061/tcp", "--list", "office", "-f", "-", "--wait"], client).success();
    }
    let settings = "{apiVersion: appliance/v1, kind: SafetySettings, metadata: {name: default}, spec: {requireTrial: true}}";
    let _ = two.other.ctl_with(&["apply", "-f", "-"], settings).success();

    let refusal = two.join(&[]).failure();
    assert!(refusal.contains("--ssh-from 172.17.0.3") && refusal.contains("--keep-rules"), "{refusal}");
    assert!(!refusal.contains("--discard"), "{refusal}");

    assert_closed_during(&bed.x, &[IpAddr::V4(bed.h1.ipv4)], || {
        let joined = two.join(&["--keep-rules"]);
        assert!(joined.code == 0 && joined.err.contains("label node h1 role=web"), "{joined:?}");
    });

    // A ban needs no trial, and its `--wait` covers all earlier changes.
    two.other.wait_for_addresses_of("h1");
    run(&two.other, &["block 192.0.2.9 --by barrier"]);

    for port in [443, 8056, 8061, 9000] {
        assert!(bed.reaches(port) && !two.x_reaches_h2(port), "{port}");
    }
    assert!(bed.h2_reaches(22) && !bed.reaches(22) && !bed.reaches6(22));
    assert!(!bed.h2_reaches(443) && !bed.h2_reaches(8057) && !bed.reaches(8057));
    assert!(bed.gets_out(8060) && !bed.gets_out(8061));
    assert!(!packets::tcp(&bed.h1.namespace, bed.h2.ipv4.into(), 8060), "the label stays behind");

    let exported = two.other.ctl(&["export"]).success();
    for line in ["allow 443/tcp --to h1", "--forward closed", "--to :8057 --at h1"] {
        assert!(exported.contains(line), "{line}: {exported}");
    }
    assert!(!exported.contains("8056"), "the timed rule keeps its end: {exported}");
}

#[test]
fn token_limits_ssh_of_a_host_that_has_no_limit() {
    for restriction in [None, Some("--restricted")] {
        let two = TwoClusters::start();
        let bed = &two.testbed;
        run(&bed.node, &["protect --ssh-port 22 --allow 443/tcp --yes"]);
        assert!(bed.reaches(22));

        let limits = ["--ssh-port", "22", "--ssh-from", "172.17.0.3", "--allow", "8056/tcp"];
        let joined = two.join_with_token(&Vec::from_iter(limits.into_iter().chain(restriction)));
        assert_eq!(joined.code, i32::from(restriction.is_some()), "{joined:?}");
        if restriction.is_some() {
            let _ = two.other.ctl_with(&["apply", "-f", "-"], &two.saved("own-rules.yaml")).success();
            let _ = two.join(&["--keep-rules"]).success();
        }

        two.wait_until_following();
        assert!(bed.h2_reaches(22) && !bed.reaches(22) && !bed.reaches6(22));
        assert!(bed.reaches(443) && bed.reaches(8056));
    }
}

#[test]
fn blocks_lists_and_bans_apply_only_to_their_host_and_can_be_ended() {
    let two = TwoClusters::start();
    let bed = &two.testbed;
    let listed = bed.lan.host(10);
    let reaches = |to: IpAddr| packets::tcp(&listed.namespace, to, 22);

    let ban = format!("block {} --by jail", bed.x.ipv6);
    run(&bed.node, &["block 172.17.0.9", &format!("{ban} --for 1h")]);

    // The list has more than 1 MiB, which is the limit for the other files of a node.
    let mut list = String::from_iter(
        (0..30_000).map(|number| format!("2001:db8:1111:2222:3333:4444:{number:x}:5555\n")),
    );
    list += "172.17.0.10";
    let _ = bed.node.ctl_with(&["block", "--list", "bad", "-f", "-", "--wait"], &list).success();
    assert_closed_during(&bed.x, &[IpAddr::V4(bed.h1.ipv4)], || drop(two.join(&["--keep-rules"]).success()));

    let exported = two.other.ctl(&["export"]).success();
    let _ = two
        .other
        .ctl_with(&["sync", "-f", "-", "--yes", "--wait"], &format!("{exported}block 192.0.2.1"))
        .success();
    assert!(!bed.reaches(22) && !bed.reaches6(22) && !reaches(bed.h1.ipv4.into()));
    assert!(two.x_reaches_h2(22) && reaches(bed.h2.ipv4.into()));
    assert!(packets::tcp(&bed.x.namespace, bed.h2.ipv6.into(), 22));

    assert!(two.other.ctl(&["status", "172.17.0.9"]).out.contains("only on h1"));
    for (host, is_blocked) in [("172.17.0.2:22", true), ("172.17.0.3:22", false)] {
        let trace = two.other.ctl(&["trace", "172.17.0.9", host]);
        assert_eq!(trace.out.contains("block"), is_blocked, "{trace:?}");
    }

    let allowed = two.other.ctl(&["allow", "443/tcp", "--from", "172.17.0.9", "--to", "h2"]);
    assert!(allowed.err.contains("(only on h1)"), "{allowed:?}");

    run(&two.other, &["unblock 172.17.0.9", "undo --now"]);
    assert!(!bed.reaches(22) && two.x_reaches_h2(22));

    run(&two.other, &["unblock 172.17.0.9", &format!("un{ban}")]);
    assert!(bed.reaches(22) && bed.reaches6(22));
}

#[test]
fn yaml_comes_along_unless_it_is_for_the_whole_cluster() {
    let two = TwoClusters::start();
    let bed = &two.testbed;
    run(&two.other, &["protect --yes"]);
    let allow = "tier: first, ingress: [{action: Allow, source: {selector: who == 'x'}}]";
    let manifests = [
        BARE,
        &object("FelixConfiguration", "name: default", "failsafeInboundHostPorts: []"),
        &object("GlobalNetworkSet", "name: x, labels: {who: x}", "nets: [172.17.0.9/32]"),
        &object("Tier", "name: first", "order: 10"),
        &object("GlobalNetworkPolicy", "name: first.clients", allow),
        &policy("closed", "ingress: [{action: Deny}]"),
        "{apiVersion: appliance/v1, kind: ClusterAccess, metadata: {name: default}, spec: {nets: [192.0.2.0/24]}}",
    ];
    bed.node.apply(&manifests.join("\n---\n"));

    let held = two.join(&["--keep-rules"]).failure();
    assert!(
        held.contains("the limit of cluster-access, which cannot") && held.contains("allow rules first"),
        "{held}"
    );
    assert!(!bed.reaches(6443) && two.x_reaches_h2(6443));

    let _ = two.other.ctl_with(&["apply", "-f", "-"], &two.saved("left-behind.yaml")).success();
    bed.node.wait_enforced();
    assert!(bed.reaches(8055) && !bed.h2_reaches(22) && !two.x_reaches_h2(8055));
}

#[test]
fn restricted_host_keeps_its_last_rules_until_an_administrator_applies_the_file() {
    let two = TwoClusters::start();
    let bed = &two.testbed;
    run(&bed.node, &[PROTECT, "allow 443/tcp --to all"]);
    run(&two.other, &["protect --yes", "allow 8056/tcp --to role=db"]);

    let refusal = two.join_with_token(&["--restricted", "--label", "role=db"]).failure();
    assert!(refusal.contains("apply -f own-rules.yaml"), "{refusal}");
    assert!(bed.reaches(443) && !bed.reaches(22));

    let _ = two.other.ctl_with(&["apply", "-f", "-"], &two.saved("own-rules.yaml")).success();
    let _ = two.join(&["--keep-rules"]).success();
    assert!(bed.reaches(443) && bed.reaches(8056) && !bed.reaches(22) && !two.x_reaches_h2(443));
}

#[test]
fn cluster_that_closes_more_closes_no_allowed_port_while_it_lacks_the_rules() {
    let two = TwoClusters::start();
    let bed = &two.testbed;
    run(&bed.node, &["protect --ssh-port 22 --allow 443/tcp --yes", "allow 8056/tcp --for 5s"]);

    let _ = two.join_with_token(&["--restricted", "--label", "role=db"]).failure();
    two.wait_for_hold();
    assert!(two.other.ctl(&["status", "h1"]).out.contains("brought along"));
    assert!(bed.reaches(443));

    // The host does not wait for a rule that has expired.
    let saved = two.saved("own-rules.yaml");
    let lasting = Vec::from_iter(saved.split("---\n").filter(|object| !object.contains("8056/tcp")));
    let _ = two.other.ctl_with(&["apply", "-f", "-"], &lasting.join("---\n")).success();
    two.wait_until_following();

    let exported = two.other.ctl(&["export"]).success();
    let _ = two.other.ctl_with(&["sync", "-f", "-", "--yes", "--wait"], &exported).success();
    assert!(bed.reaches(443));

    run(&two.other, &["allow 443/tcp --to h1 --remove"]);
    assert!(!bed.reaches(443));
}

#[test]
fn failed_handover_is_reported_and_ends_with_resume() {
    let mut two = TwoClusters::start();
    run(&two.testbed.node, &[PROTECT, "allow 443/tcp"]);
    let _ = two.join_with_token(&["--restricted"]).failure();

    let node = &mut two.testbed.node;
    let pending = node.data_dir().join("handover.json");
    node.stop();
    fs::remove_file(node.data_dir().join("own-rules.yaml")).expect("the saved file");
    fs::write(&pending, "damaged").expect("a file");
    node.run();

    let failure = two.join(&["--keep-rules"]).failure();
    assert!(failure.contains("handover.json") && failure.contains("--discard"), "{failure}");
    two.wait_for_hold();
    assert!(two.testbed.reaches(443));

    let _ = two.other.ctl(&["cluster", "resume", "--yes"]).success();
    two.wait_until_following();
    assert!(!two.testbed.reaches(443) && !two.testbed.reaches(22) && !pending.exists());
}

#[test]
fn repeated_discard_does_not_end_a_later_hold() {
    let mut two = TwoClusters::start();
    let token = two.other.ctl(&["token", "create", "--restricted"]).success();
    let join = |node: &Node| node.ctl_with(&["join", OTHER, "--discard"], &token);
    let _ = join(&two.testbed.node).success();
    run(&two.other, &["block 172.17.0.9"]);

    // This is the state of a host that has found that its cluster has lost the block.
    let node = &mut two.testbed.node;
    node.stop();
    let _ = two.other.ctl(&["unblock", "172.17.0.9"]).success();
    let path = node.data_dir().join("dataplane/applied.json");
    let mut applied: Value = serde_json::from_slice(&fs::read(&path).expect("a file")).expect("JSON");
    applied["isLost"] = json!(true);
    fs::write(&path, applied.to_string()).expect("a file");
    node.run();
    two.wait_for_hold();

    let held = join(&two.testbed.node).failure();
    assert!(held.contains("cluster resume"), "{held}");
    assert!(!held.contains("gives up") && !held.contains("--discard"), "{held}");
    assert!(!two.testbed.reaches(22));
}

#[test]
fn refused_rules_are_written_when_the_join_is_repeated_without_the_cause() {
    let two = TwoClusters::start();
    let bed = &two.testbed;
    run(&bed.node, &[PROTECT, "block 192.0.2.0/24"]);
    let _ = bed
        .node
        .ctl_with(&["allow", "443/tcp", "--list", "office", "-f", "-", "--wait"], "172.17.0.9")
        .success();

    run(&two.other, &["protect --yes", "never-block 192.0.2.1"]);
    two.other.apply(&object(
        "GlobalNetworkPolicy",
        "name: known",
        "ingress: [{action: Allow, source: {selector: all()}}]",
    ));
    two.other.apply(
        "{apiVersion: appliance/v1, kind: PolicyTest, metadata: {name: closed},
          spec: {cases: [{from: {nets: [172.17.0.9/32]}, to: {selector: all()}, ports: [443], expect: Deny}]}}",
    );

    for (cause, remedy) in [
        ("GlobalNetworkPolicy(known)", "delete gnp known"),
        ("that breaks", "delete policytest closed"),
        ("192.0.2.0/24", "never-block 192.0.2.1 --remove"),
    ] {
        let refusal = two.join(&["--keep-rules"]).failure();
        assert!(
            refusal.split_once("has joined, but").is_some_and(|(_, why)| why.contains(cause)),
            "{refusal}"
        );
        assert!(bed.reaches(443) && !bed.reaches(22) && !two.x_reaches_h2(443));
        let _ = two.other.ctl(&Vec::from_iter(remedy.split(' '))).success();
    }

    let _ = two.join(&["--keep-rules"]).success();
    assert!(bed.reaches(443) && !bed.reaches(22));
}

#[test]
fn node_completes_the_handover_after_a_crash_without_its_client() {
    let mut two = TwoClusters::start();
    run(&two.testbed.node, &[PROTECT, "allow 443/tcp"]);
    let token = two.token();
    let request = json!({"address": OTHER, "token": token_in(&token), "keepRules": true});

    let bed = &mut two.testbed;
    assert_closed_during(&bed.x, &[IpAddr::V4(bed.h1.ipv4)], || {
        let socket = bed.node.socket().display().to_string();
        let post = format!("curl -s --unix-socket {socket} -d '{request}' http://localhost/cluster/switch");
        assert!(bed.h1.namespace.shell(&post).contains("brings these rules along"));
        bed.node.kill();
        bed.node.run();

        eventually_true("the rules", || two.other.ctl(&["export"]).out.contains("allow 443/tcp --to h1"));
        bed.node.wait_enforced();
    });
    assert!(bed.reaches(443) && bed.h2_reaches(22) && !bed.reaches(22));
}

#[test]
fn discard_names_and_saves_what_it_gives_up() {
    let two = TwoClusters::start();
    run(&two.testbed.node, &[PROTECT]);

    let joined = two.join(&["--discard"]);
    assert!(joined.code == 0 && joined.err.contains("--ssh-from 172.17.0.3"), "{joined:?}");
    assert!(two.testbed.reaches(22));

    two.other.apply(&two.saved("own-rules.yaml"));
    eventually_true("the limit on SSH", || !two.testbed.reaches(22));
}
