//! The limits of the history: its length, clocks that jump, and rollbacks that are refused.

use appliance_tests::api::Api;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::sets::{self, SETS};

use crate::cluster_clocks::set_clock_offset;
use crate::stored_data::{put, put_all};
use crate::testbed::{BARE, Testbed, object, policy};

const PREFIX: &str = "/calico/resources/v3/projectcalico.org";

/// Changes of policy that the history must keep.
const KEPT: u64 = 10_000;
/// Older changes. A compaction removes at least 1,000.
const REMOVED: u64 = 1_100;
/// Newer changes of other records.
const OTHERS: u64 = 200;

impl Testbed {
    /// The current revision of the store.
    pub(crate) fn revision(&self) -> u64 {
        sets::revision(&Api::new(self.node.socket()).ask("GET", SETS, None).expect("a list").body)
    }

    /// Waits until a revision is refused with 410. Returns the oldest revision that the error names.
    pub(crate) fn oldest_revision_after(&self, gone: u64) -> u64 {
        let path = format!("{SETS}?resourceVersion={gone}&resourceVersionMatch=Exact");
        let ask = || Api::new(self.node.socket()).ask("GET", &path, None).expect("an answer");
        eventually("the status 410", ask, |answer| answer.status == 410);
        let error = self.node.ctl(&["rollback", &gone.to_string(), "--now"]).failure();
        let oldest = error.rsplit(['(', ')']).nth(1).unwrap_or_else(|| panic!("no revision in {error}"));
        let _ = self.node.ctl(&["get", "gnp", "--at", oldest]).success();
        oldest.parse().expect("a revision")
    }
}

#[test]
fn compaction_keeps_ten_thousand_changes_of_policy() {
    let mut testbed = Testbed::new();
    testbed.node.stop();
    let set =
        |number| (format!("{PREFIX}/globalnetworksets/a"), sets::object("a", None, number, &[]).to_string());
    let other = |number: u64| ("/other".to_owned(), number.to_string());
    // These revisions have the time 0, so their age does not protect them.
    put_all(&testbed.node, (0..REMOVED + KEPT).map(set).chain((0..OTHERS).map(other)));
    testbed.node.run();
    let first = sets::revision(&testbed.node.object("globalnetworkset", "a")) + 1 - (REMOVED + KEPT);
    assert_eq!(testbed.oldest_revision_after(first), first + REMOVED);

    let oldest = (first + REMOVED).to_string();
    let past = testbed.node.ctl(&["get", "globalnetworkset", "a", "--at", &oldest, "-o", "json"]).success();
    assert!(past.contains(&format!("\"content\": \"{REMOVED}\"")), "{past}");
    let pages = testbed.node.ctl(&["history", "globalnetworkset/a", "--limit", "600"]);
    assert_eq!(pages.out.matches("GlobalNetworkSet/a").count(), 600);
    assert!(pages.err.contains("There are older revisions"), "{}", pages.err);
}

#[test]
fn time_names_its_revision_although_the_clock_was_set_back() {
    let mut testbed = Testbed::enforcing(BARE);
    let clock = testbed.adjustable_clock();
    let write = |offset: i64, action: &str| {
        set_clock_offset(&clock, offset);
        testbed.node.apply(&policy("web", &format!("ingress: [{{action: {action}}}]")));
        testbed.revision()
    };
    let [before, after, _] = [write(7_200, "Deny"), write(-600, "Allow"), write(7_200, "Deny")];
    let past = testbed.node.ctl(&["get", "gnp", "web", "--at", "1m", "-o", "yaml"]);
    let names = |revision| past.err.starts_with(&format!("Using revision {revision} of 2"));
    assert!((before + 1..=after).any(names), "{past:?}");
    assert!(past.out.contains("action: Allow"), "{past:?}");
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

    let started = rollback(&["--detach", "--only", "gnp/web"]).success();
    assert!(started.contains("1 object, in force on 1 of 1 nodes. All return in 60s."), "{started}");
    eventually_true("the old policy", || testbed.reaches(8055));
}
