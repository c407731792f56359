//! The history of changes, and the return to an earlier revision, with a real node and real packets.

use appliance_tests::eventually::eventually_true;
use appliance_tests::testbed::{ALLOWING, Testbed, policy};
use appliance_tests::{ctl, prerequisites};

/// The names of the revisions that have changed the policy, the newest first.
fn revisions(testbed: &Testbed) -> Vec<String> {
    let printed = testbed.node.ctl(&["history", "gnp", "web", "-o", "custom-columns=REVISION"]).success();
    printed.lines().skip(1).map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

#[test]
fn rollback_restores_the_earlier_policy_in_the_kernel() {
    let testbed = Testbed::enforcing(ALLOWING);
    let apply = |rules: &str, reason: &str| {
        let applied = testbed.node.ctl_with(&["apply", "--reason", reason, "-f", "-"], &policy("web", rules));
        assert_eq!(applied.code, 0, "{applied:?}");
    };
    apply("ingress: [{action: Allow}]", "open for the test");
    eventually_true("an open port", || testbed.reaches(8055));
    apply("ingress: [{action: Deny}]", "a mistake");
    eventually_true("a closed port", || !testbed.reaches(8055));
    let [mistake, good] = revisions(&testbed).try_into().expect("two revisions");

    let misspelled = testbed.node.ctl(&["rollback", &good, "--only", "gnp/missing", "--now"]).failure();
    assert!(misspelled.contains("exists neither now nor at revision"), "{misspelled}");
    let listed = testbed.node.ctl(&["rollback", &good, "--dry-run"]).success();
    let objects = format!("Would return to change {good}:\n  ~ GlobalNetworkPolicy(web)\n\n");
    assert!(listed.starts_with(&objects), "{listed}");
    assert!(!testbed.reaches(8055), "nothing was changed");
    let _ = testbed.node.ctl(&["rollback", &good, "--now", "--reason", "undo the mistake"]).success();
    eventually_true("an open port", || testbed.reaches(8055));

    let history = testbed.node.ctl(&["history", "gnp/web"]).success();
    for reason in ["open for the test", "a mistake", "undo the mistake"] {
        assert!(history.contains(reason), "{history}");
    }
    let past = testbed.node.ctl(&["get", "gnp", "web", "--at", &mistake, "-o", "yaml"]).success();
    assert!(past.contains("action: Deny"), "{past}");
    let difference = testbed.node.ctl(&["diff", "--from", &good, "--to", &mistake]);
    assert!(difference.code == 1 && difference.out.contains("+  - action: Deny"), "{difference:?}");
    let blamed = testbed.node.ctl(&["blame", "gnp", "web"]).success();
    let line = blamed.lines().find(|line| line.trim_end().ends_with("- action: Allow")).expect("the rule");
    assert!(line.contains("undo the mistake"), "{blamed}");
}

#[test]
fn history_survives_a_restart_and_kubectl_shows_it() {
    let mut testbed = Testbed::enforcing(ALLOWING);
    testbed.node.apply(&policy("web", "ingress: [{action: Allow}]"));
    let before = revisions(&testbed);
    testbed.node.kill();
    testbed.node.run();
    assert_eq!(revisions(&testbed), before);
    let kubectl = |arguments: &[&str]| {
        let program = prerequisites::tool("usr/bin/kubectl");
        let mut command = testbed.h1.namespace.command(&program.display().to_string());
        ctl::run(command.arg("--kubeconfig").arg(testbed.node.kubeconfig()).args(arguments), "")
    };
    let printed = kubectl(&["get", "revisions"]).success();
    assert!(printed.contains("+GlobalNetworkPolicy/web"), "{printed}");
    let _ =
        kubectl(&["annotate", "globalnetworkpolicy", "web", "kubernetes.io/change-cause=ticket 7"]).success();
    let _ = kubectl(&["label", "globalnetworkpolicy", "web", "team=a"]).success();
    let printed = kubectl(&["get", "revisions"]).success();
    assert_eq!(printed.matches("ticket 7").count(), 1, "the cause belongs to one write: {printed}");
    let refused = kubectl(&["delete", "revision", &before[0]]);
    assert!(refused.code != 0 && refused.err.contains("revisions can only be read"), "{refused:?}");
}
