//! The limits of the history: its length, compaction and snapshots, clocks that jump, and rollbacks that are refused.

use appliance_tests::api::Api;
use appliance_tests::clocks::set_clock_offset;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::log_lines::SNAPSHOT_RECEIVED;
use appliance_tests::records::{put, put_all};
use appliance_tests::rng::{Rng, seed};
use appliance_tests::sets::{self, SETS};
use appliance_tests::testbed::{BARE, Testbed, object, policy, sets_at};
use appliance_tests::trials::trial_name;
use serde_json::Value;

const PREFIX: &str = "/calico/resources/v3/projectcalico.org";

/// Changes of policy that the history must keep.
const KEPT: u64 = 10_000;
/// Older changes. A compaction removes at least 1,000.
const REMOVED: u64 = 1_100;
/// Newer changes of other records.
const OTHERS: u64 = 200;
/// Writes whose results are compared with the history.
const RANDOM_WRITES: u64 = 200;

/// The key and the value for a change of the network set `a`.
fn set_record(number: u64) -> (String, String) {
    (format!("{PREFIX}/globalnetworksets/a"), sets::object("a", None, number, &[]).to_string())
}

fn other_record(number: u64) -> (String, String) {
    ("/other".to_owned(), number.to_string())
}

#[test]
fn compaction_keeps_ten_thousand_changes_of_policy() {
    let mut testbed = Testbed::new();
    testbed.node.stop();
    // These revisions have the time 0, so their age does not protect them.
    put_all(&testbed.node, (0..REMOVED + KEPT).map(set_record).chain((0..OTHERS).map(other_record)));
    testbed.node.run();
    let first = sets::revision(&testbed.node.object("globalnetworkset", "a")) + 1 - (REMOVED + KEPT);
    assert_eq!(testbed.oldest_revision_after(first), first + REMOVED);

    let oldest = (first + REMOVED).to_string();
    let past = testbed.node.ctl(&["get", "globalnetworkset", "a", "--at", &oldest, "-o", "json"]).success();
    assert!(past.contains(&format!("\"content\": \"{REMOVED}\"")), "{past}");
    let pages = testbed.node.ctl(&["history", "globalnetworkset/a", "--limit", "600"]);
    assert_eq!(pages.out.matches("GlobalNetworkSet/a").count(), 600);
    assert!(pages.err.contains("There are older changes"), "{}", pages.err);
}

#[test]
fn other_changes_do_not_remove_old_policy() {
    let mut testbed = Testbed::enforcing(BARE);
    let write = |action: &str| {
        let manifest = policy("web", &format!("ingress: [{{action: {action}}}]"));
        let _ = testbed
            .node
            .ctl_with(&["apply", "-f", "-", "--reason", &format!("to {action}")], &manifest)
            .success();
        testbed.revision()
    };
    let [allowed, _] = ["Allow", "Deny"].map(write);
    testbed.node.stop();
    put_all(&testbed.node, (0..REMOVED + KEPT).map(other_record));
    testbed.node.run();
    let ctl = |command: String| testbed.node.ctl(&command.split(' ').collect::<Vec<_>>());
    eventually_true("the compaction", || ctl(format!("get nodes --at {allowed}")).err.contains("too old"));
    for (command, expected) in [
        ("history gnp web".to_owned(), "to Allow"),
        ("blame gnp web".to_owned(), "to Allow"),
        (format!("trace --from 192.0.2.1 --to h1:80 --at {allowed}"), "to Allow"),
        (format!("trace --from 192.0.2.1 --to h1:80 --at {allowed}"), "addresses and workloads are newer"),
        (format!("diff --from {allowed}"), "-  - action: Allow"),
        (format!("rollback {allowed} --now"), "~ GlobalNetworkPolicy(web)"),
    ] {
        let printed = ctl(command);
        assert!(printed.out.contains(expected), "{printed:?}");
    }
    eventually_true("the old policy", || testbed.reaches(8055));
}

#[test]
fn each_revision_equals_its_copy_after_a_kill_a_compaction_and_a_snapshot() {
    let (seed, arguments) = (seed(), ["--retained-entries", "5"].map(str::to_owned).to_vec());
    let mut cluster = Cluster::form_with(1, Options { seed, arguments, ..Options::default() });
    let api = Api::new(cluster.nodes[0].socket());
    let list = || api.ask("GET", SETS, None).expect("a list").body;
    let first = sets::revision(&list());
    cluster.nodes[0].stop();
    // Only the random writes make the history long enough for a compaction.
    put_all(&cluster.nodes[0], (0..REMOVED + KEPT - RANDOM_WRITES).map(set_record));
    cluster.nodes[0].run();
    assert_eq!(sets_at(&api, first).status, 200);
    let (mut rng, mut copies) = (Rng::new(seed), vec![list()]);
    for number in 0..RANDOM_WRITES {
        write_at_random(&api, &mut rng, number);
        copies.push(list());
    }
    check_copies(&api, &copies);

    cluster.nodes[0].kill();
    cluster.nodes[0].run();
    eventually("the compaction", || sets_at(&api, first).status, |status| *status == 410);
    check_copies(&api, &copies);

    let joined = cluster.add_host();
    cluster.begin_join(joined, 0);
    cluster.wait_healthy();
    let _ = cluster.nodes[joined].logged(SNAPSHOT_RECEIVED);
    check_copies(&cluster.apis()[joined], &copies);
}

/// Creates, replaces or deletes a network set. Some names begin with others.
fn write_at_random(api: &Api, rng: &mut Rng, number: u64) {
    let name = rng.choose(&["a", "ab", "abc", "b", "c"]);
    let path = format!("{SETS}/{name}");
    let stored = api.ask("GET", &path, None).expect("an answer");
    let written = match stored.status {
        404 => api.ask("POST", SETS, Some(&sets::object(name, None, number, &[]))),
        _ if rng.percent(30) => api.ask("DELETE", &path, None),
        _ => {
            api.ask("PUT", &path, Some(&sets::object(name, Some(sets::revision(&stored.body)), number, &[])))
        }
    };
    assert!(written.as_ref().is_ok_and(|answer| answer.status < 300), "{written:?}");
}

#[track_caller]
fn check_copies(api: &Api, copies: &[Value]) {
    for copy in copies {
        assert_eq!(sets_at(api, sets::revision(copy)).body, *copy);
    }
}

#[test]
fn time_names_its_revision_although_the_clock_was_set_back() {
    let mut testbed = Testbed::enforcing(BARE);
    let clock = testbed.node.adjustable_clock();
    let write = |offset: i64, action: &str| {
        set_clock_offset(&clock, offset);
        testbed.node.apply(&policy("web", &format!("ingress: [{{action: {action}}}]")));
        testbed.revision()
    };
    let [_, first, _, second, _] =
        [(3_600, "Deny"), (7_200, "Allow"), (-600, "Deny"), (7_260, "Allow"), (20_000, "Deny")]
            .map(|(offset, action)| write(offset, action));
    let time = testbed.node.object("revision", &first.to_string())["spec"]["time"].clone();
    let time = time.as_str().expect("a time");
    // Two writes are not later than this time, and the write with the wrong clock is the newer one.
    let past = testbed.node.ctl(&["get", "gnp", "web", "--at", time, "-o", "json"]);
    let used =
        (first..second).find(|revision| past.err.starts_with(&format!("Using revision {revision} of 2")));
    assert!(used.is_some_and(|used| used > first) && past.out.contains("Deny"), "{past:?}");
    let trace =
        testbed.node.ctl(&["trace", "--from", "192.0.2.1", "--to", "h1:80", "--at", time, "-o", "wide"]);
    assert!(trace.out.starts_with(&format!("Deny at revision {}", used.unwrap_or_default())), "{trace:?}");
}

#[test]
fn refused_rollback_changes_nothing() {
    let mut testbed = Testbed::enforcing(&(BARE.to_owned() + &policy("web", "ingress: [{action: Allow}]")));
    testbed.node.stop();
    let invalid = sets::object("old", None, 0, &["no address".to_owned()]);
    put(&testbed.node, &format!("{PREFIX}/globalnetworksets/old"), &invalid.to_string());
    testbed.node.run();
    let revision = testbed.revision().to_string();
    let rollback = |more: &[&str]| testbed.node.ctl(&[&["rollback", &revision], more].concat());
    testbed.node.delete("globalnetworkset", "old");
    testbed.node.delete("gnp", "web");
    for option in ["--now", "--detach"] {
        let error = rollback(&[option]).failure();
        assert!(error.contains("GlobalNetworkSet(old)") && error.contains("no address"), "{error}");
    }

    let set = |number| object("GlobalNetworkSet", &format!("name: set-{number}"), "");
    testbed.node.apply(&(0..299).map(set).collect::<String>());
    let error = rollback(&["--detach"]).failure();
    assert!(error.contains("at most 300") && error.contains("--only"), "{error}");
    assert!(!testbed.reaches(8055));

    testbed.node.apply(&object("HostEndpoint", "name: new", "node: h2, interfaceName: eth0"));
    let warned = rollback(&["--dry-run", "--only", "hep/new"]).err;
    assert!(warned.contains("HostEndpoint(new) did not exist") && warned.contains("accepts all"), "{warned}");

    let _ = testbed.node.ctl(&["rollback", "2", "--dry-run"]).success();
    let started = rollback(&["--detach", "--only", "gnp/web"]).success();
    assert!(started.contains(":\n  + GlobalNetworkPolicy(web)\n\n"), "{started}");
    assert!(started.contains(" is active on 1 host.\n"), "{started}");
    assert_eq!(testbed.node.object("trial", &trial_name(&started))["spec"]["duration"], "60s");
    eventually_true("the old policy", || testbed.reaches(8055));
}
