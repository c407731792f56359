//! Trials while clocks jump, hosts hang or reboot, the quorum is lost, two members end them at once, or a snapshot is restored.

use std::thread;

use appliance_tests::api::Api;
use appliance_tests::clocks::{adjustable_cluster, set_clock_offset};
use appliance_tests::cluster::{Options, PEER_PORT};
use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::rng::seed;
use appliance_tests::snapshots::{restore, snapshot_of};
use appliance_tests::testbed::{BARE, Testbed, object, policy};
use appliance_tests::trials::{Hosts, TRIED};
use appliance_tests::{packets, units};
use serde_json::json;

const DAY: i64 = 86_400;

#[test]
fn clocks_jump_and_a_daemon_hangs() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = Options { seed: seed(), enforce: true, ..Options::default() };
    let (cluster, clocks) = adjustable_cluster(directory.path(), options);
    let hosts = Hosts::of(cluster);
    let set_days = |days: [i64; 3]| {
        clocks.iter().zip(days).for_each(|(clock, days)| set_clock_offset(clock, days * DAY));
    };
    // Clocks that jump back do not prolong a trial. The host with the hanging daemon returns, too.
    set_days([1, 2, 3]);
    let trial = hosts.start_short(0);
    set_days([0; 3]);
    hosts.cluster.pause_process(2);
    hosts.wait_open([true; 3]);
    hosts.cluster.resume(2);
    hosts.wait_phase(&trial, "Expired");
    hosts.cluster.wait_healthy();
    // The expiry was first, so the confirmation fails.
    let late = hosts.cluster.ctl(0, &["trial", "confirm", &trial, "--at-console"]);
    assert!(late.code == 1 && late.err.contains("has ended (Expired)"), "{late:?}");
    hosts.wait_open([true; 3]);

    // Clocks that jump forward do not end a trial.
    let trial = hosts.start(0);
    set_days([3, 2, 1]);
    // A write would end a trial whose time is over.
    for member in &hosts.cluster.nodes {
        let second = member.ctl_with(&["apply", "-f", "-", "--confirm", "1h", "--detach"], TRIED).failure();
        assert!(second.contains("ends within 3"), "{second}");
    }
    hosts.wait_open([false; 3]);
    let _ = hosts.cluster.ctl(1, &["trial", "confirm", "--at-console"]).success();
    hosts.wait_phase(&trial, "Confirmed");
}

/// A change with 7 kB of text, so that each write of its trial needs large packets. From 8 kB on, an update would be a small delta.
fn large_change() -> String {
    let padding: String = (0..2_000).map(|number| number.to_string()).collect();
    TRIED.replace("name: access", &format!("name: access, annotations: {{padding: '{padding}'}}"))
}

/// Drops and counts the large packets to the peer port of a member, until `restore_port` is called for it.
///
/// The first 3 kB pass, because a few small messages can share one large packet, whose loss would block the connection too early.
fn drop_large_packets(hosts: &Hosts, from: usize, to: usize) {
    let source = hosts.cluster.hosts[from].ipv4;
    let rule = format!(
        "ip saddr {source} tcp dport {PEER_PORT} meta length > 1000 quota over 3 kbytes counter drop"
    );
    let cut =
        format!("nft 'table inet cut {{ chain in {{ type filter hook input priority -200; {rule}; }}; }}'");
    assert_eq!(hosts.cluster.hosts[to].namespace.shell(&cut), "");
}

#[test]
fn quorum_lost_between_check_and_commit() {
    let hosts = Hosts::new();
    let leader = hosts.cluster.wait_leader(&[0, 1, 2]);
    let trial = hosts.start_with(leader, &large_change());
    // The checks need only small packets. The entry with the confirmation is lost, and blocks its connection.
    let followers = hosts.cluster.others(&[leader]);
    followers.iter().for_each(|follower| drop_large_packets(&hosts, leader, *follower));
    let lost = hosts.cluster.ctl(leader, &["trial", "confirm", "--at-console"]);
    assert!(lost.code == 4 && lost.err.contains("The confirmation may still take effect"), "{lost:?}");
    followers.iter().for_each(|follower| hosts.cluster.restore_port(*follower));
    hosts.cluster.wait_healthy();
    // Both results are correct, but all hosts must enforce the same one.
    let end = || {
        let _ = hosts.cluster.ctl(leader, &["trial", "abort", &trial]);
        hosts.trial(&trial)["status"]["phase"].clone()
    };
    let phase = hosts.cluster.eventually("the end", end, |phase| phase == "Aborted" || phase == "Confirmed");
    hosts.wait_open([phase == "Aborted"; 3]);
}

#[test]
fn abort_names_a_dead_leader_that_still_enforces_the_trial() {
    let mut hosts = Hosts::new();
    hosts.cluster.make_leader(0);
    hosts.start(1);
    hosts.cluster.nodes[0].kill();
    hosts.cluster.wait_leader(&[1, 2]);

    let aborted = hosts.cluster.ctl(1, &["trial", "abort"]);
    assert!(aborted.code == 0 && aborted.err.contains("may stay in force on h1 until"), "{aborted:?}");
    hosts.wait_open([false, true, true]);
}

/// A trial whose time is over at one follower, while the other one still accepts a confirmation.
struct Race {
    hosts: Hosts,
    trial: String,
}

impl Race {
    const LEADER: usize = 0;
    const EXPIRES: usize = 1;
    const CONFIRMS: usize = 2;

    /// Each member measures the time from the moment when it learns of the trial, so their timers can differ.
    fn new() -> Race {
        let hosts = Hosts::new();
        hosts.cluster.make_leader(Race::LEADER);
        let trial = hosts.start_with(Race::LEADER, &large_change());

        hosts.cluster.nodes[Race::EXPIRES].skip_trial(&trial);
        hosts.wait_open([false, true, false]);

        Race { hosts, trial }
    }

    /// Both followers propose the end of the trial. The transaction of `second` is on its way while that of `first` commits.
    fn run(&self, first: usize, second: usize) -> [CommandOutput; 2] {
        let cluster = &self.hosts.cluster;
        drop_large_packets(&self.hosts, second, Race::LEADER);
        thread::scope(|scope| {
            let delayed = scope.spawn(|| self.end_at(second));
            let rules = || cluster.hosts[Race::LEADER].namespace.shell("nft list table inet cut");
            eventually("the proposal", rules, |rules| !rules.contains("packets 0 "));

            // A confirmation waits for the report of each host, which the blocked connection holds back.
            let committed = scope.spawn(move || self.end_at(first));
            self.hosts.wait_phase(&self.trial, if first == Race::CONFIRMS { "Confirmed" } else { "Expired" });
            cluster.restore_port(Race::LEADER);
            [committed, delayed].map(|command| command.join().expect("ctl has run"))
        })
    }

    /// A write of the object on trial makes a member propose the expiry.
    fn end_at(&self, member: usize) -> CommandOutput {
        match member {
            Race::CONFIRMS => {
                self.hosts.cluster.ctl(member, &["trial", "confirm", &self.trial, "--at-console", "--force"])
            }
            _ => self.hosts.cluster.ctl(member, &["label", "gnp", "access", "written=later"]),
        }
    }
}

#[test]
fn expiry_commits_while_the_confirmation_is_on_its_way() {
    let race = Race::new();
    let [write, confirmation] = race.run(Race::EXPIRES, Race::CONFIRMS);
    assert_eq!(write.code, 0, "{write:?}");
    assert!(confirmation.code == 1 && confirmation.err.contains("has ended (Expired)"), "{confirmation:?}");
    race.hosts.wait_phase(&race.trial, "Expired");
    race.hosts.wait_open([true; 3]);
}

#[test]
fn confirmation_commits_while_the_expiry_is_on_its_way() {
    let race = Race::new();
    let [confirmation, write] = race.run(Race::CONFIRMS, Race::EXPIRES);
    assert_eq!((confirmation.code, write.code), (0, 0), "{confirmation:?} {write:?}");
    race.hosts.wait_phase(&race.trial, "Confirmed");
    race.hosts.wait_open([false; 3]);
}

/// Starts a trial that opens all ports of h1, with a policy in this tier.
fn try_open(testbed: &Testbed, tier: &str) {
    let open = policy("open", &format!("tier: {tier}, ingress: [{{action: Allow}}]"));
    let _ = testbed.node.ctl_with(&["apply", "-f", "-", "--confirm", "1h", "--detach"], &open).success();
    eventually_true("the trial", || testbed.reaches(8055));
}

#[test]
fn tier_is_deleted_and_connections_of_the_trial_continue() {
    let testbed = Testbed::enforcing(&(BARE.to_owned() + &object("Tier", "name: ops", "order: 1")));
    let connect =
        |port| packets::open(&testbed.x.namespace, testbed.h1.ipv4.into(), port).expect("a connection");
    let _older = connect(22);
    try_open(&testbed, "ops");
    let mut opened = [connect(8055), connect(8056)];

    let _ = testbed.node.ctl(&["delete", "tier", "ops"]).success();
    let refused = testbed.node.ctl(&["trial", "confirm", "--at-console"]).failure();
    assert!(refused.contains("Tier(ops) was changed by root in revision"), "{refused}");

    let _ = testbed.node.ctl(&["trial", "abort"]).success();
    let status = || testbed.node.ctl(&["trial", "status"]).success();
    eventually("the count", status, |printed| printed.ends_with("were still open at its end: 2 on h1\n"));
    assert!(!testbed.reaches(8055) && opened.iter_mut().all(packets::carries_data));
}

#[test]
fn reboot_and_restore_end_a_trial() {
    let mut testbed = Testbed::with(&["--snapshot-interval", "1s"]);
    testbed.node.apply(BARE);
    try_open(&testbed, "default");
    testbed.node.stop();
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    assert!(units::boot(&testbed.h1.namespace, &testbed.node.data_dir()), "the boot unit");
    assert!(!testbed.reaches(8055), "only the stored policy was saved");
    testbed.node.run();
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055), "the node skips the open trial");
    let _ = testbed.node.ctl(&["trial", "abort"]).success();

    try_open(&testbed, "default");
    let revision = testbed.revision();
    let file = snapshot_of(&testbed.node, revision);
    testbed.node.kill();
    let _ = restore(&file, &testbed.node.data_dir(), &[]).success();
    testbed.node.run();
    eventually_true("the stored policy", || !testbed.reaches(8055));
    assert_eq!(testbed.node.ctl(&["trial", "status"]).failure(), "there is no trial\n");
    assert!(testbed.oldest_revision_after(revision) > revision, "the history begins at the restore");
    try_open(&testbed, "default");
}

#[test]
fn each_command_can_try_its_change() {
    let open = policy("web", "ingress: [{action: Allow}]");
    let testbed = Testbed::enforcing(&(BARE.to_owned() + &open));
    for (command, opens) in [
        (r#"patch gnp web -p {"spec":{"selector":"has(web)"}}"#, false),
        ("label hep h1-eth0 web=yes", true),
        ("delete gnp web", false),
        ("create -f -", true),
        ("replace -f -", false),
    ] {
        let words: Vec<&str> = command.split(' ').chain(["--confirm", "1h", "--detach"]).collect();
        let manifest = if opens { open.clone() } else { open.replace("Allow", "Deny") };
        let _ = testbed.node.ctl_with(&words, &manifest).success();
        assert_eq!(testbed.reaches(8055), opens, "on trial: {command}");
        let _ = testbed.node.ctl(&["trial", "confirm", "--at-console"]).success();
        testbed.node.wait_enforced();
        assert_eq!(testbed.reaches(8055), opens, "confirmed: {command}");
    }
}

#[test]
fn empty_namespace_names_the_stored_object() {
    let testbed =
        Testbed::enforcing(&(BARE.to_owned() + &policy("web", "order: 1, ingress: [{action: Allow}]")));
    let (kind, metadata) = ("GlobalNetworkPolicy", json!({"name": "web", "namespace": ""}));
    let put = json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": metadata, "spec": {}});
    for (field, item) in [("put", put), ("delete", json!({"kind": kind, "name": "web", "namespace": ""}))] {
        eventually_true("the stored policy", || testbed.reaches(8055));
        let trial = json!({"metadata": {"name": field}, "spec": {"duration": "1h", field: [item]}});
        let created = Api::new(testbed.node.socket()).ask("POST", "/apis/appliance/v1/trials", Some(&trial));
        assert!(created.as_ref().is_ok_and(|answer| answer.status == 201), "{created:?}");
        eventually_true("the trial", || !testbed.reaches(8055));
        let _ = testbed.node.ctl(&["trial", "abort"]).success();
    }
}

#[test]
fn misspelled_interface_is_not_confirmed() {
    let testbed = Testbed::enforcing(BARE);
    let problem = "h1 cannot enforce HostEndpoint h1-eth0: there is no interface eht0";
    let misspelled = BARE.replace("Name: eth0", "Name: eht0");
    let started =
        testbed.node.ctl_with(&["apply", "-f", "-", "--confirm", "1h", "--detach"], &misspelled).success();
    assert!(started.contains(problem), "{started}");
    let refused = testbed.node.ctl(&["trial", "confirm", "--at-console"]).failure();
    assert!(refused.contains(problem), "{refused}");
}
