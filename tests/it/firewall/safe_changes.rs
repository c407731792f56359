//! `--json`, `--impact`, `undo`, and the flows that a trial stops.

use appliance_tests::eventually::eventually_true;
use appliance_tests::testbed::{Testbed, policy};
use serde_json::json;

use super::{assert_has, change, ctl, json, protected};

/// A host that has recorded one short connection to the port 8055.
fn with_flow() -> Testbed {
    let testbed = protected();
    change(&testbed.node, "allow 8055/tcp");
    let _ = ctl(&testbed.node, "allow 8056/tcp --wait").success();
    eventually_true("the flow is recorded", || {
        testbed.reaches(8055) && ctl(&testbed.node, "flows --port 8055").success().contains("172.17.0.9")
    });
    testbed
}

#[test]
fn each_way_to_write_says_whether_it_has_changed_something() {
    let testbed = protected();
    let node = &testbed.node;
    let manifest = policy("mine", "order: 5");
    let run = |line: &str| {
        json(&node.ctl_with(&format!("{line} --json").split(' ').collect::<Vec<_>>(), &manifest))
    };
    for (line, difference) in [
        ("allow https --comment shop", json!(["+ allow 443/tcp --to h1 --comment shop"])),
        ("allow https --remove", json!(["- allow 443/tcp --to h1 --comment shop"])),
        ("protect --yes --ssh-port 22 --label a=b", json!(["- protect h1", "+ protect h1 --label a=b"])),
        ("block 192.0.2.7", json!(["+ block 192.0.2.7"])),
        ("apply -f -", json!(["+ GlobalNetworkPolicy(mine)"])),
        ("label gnp mine a=b --overwrite", json!(["~ GlobalNetworkPolicy(mine)"])),
        ("delete gnp mine --skip-not-exists", json!(["- GlobalNetworkPolicy(mine)"])),
        ("apply -f - --atomic", json!(["+ GlobalNetworkPolicy(mine)"])),
    ] {
        for flag in [" --dry-run", ""] {
            let result = run(&format!("{line}{flag}"));
            assert_eq!(
                (&result["changed"], &result["difference"]),
                (&json!(true), &difference),
                "{line}{flag}: {result}"
            );
        }
        let again = run(line);
        assert_eq!((&again["changed"], &again["difference"]), (&json!(false), &json!([])), "{line}: {again}");
    }
    let warned = run("allow 80 --to role=db");
    assert_eq!(warned["warnings"][0]["reason"], "NoMatch");
    assert_has(
        &ctl(node, &format!("get revision {} -o yaml", warned["revision"])).success(),
        &["allow 80 --to role=db"],
    );
    assert_eq!(run("token create")["changed"], true);
    let refused = ctl(node, "allow 80 --to h9 --json");
    assert!(
        refused.code == 1
            && json(&refused)["error"].to_string().contains("h9")
            && json(&refused)["changed"] == false
    );
    assert!(json(&ctl(node, "status --json"))["hosts"].is_array());
    assert!(json(&ctl(node, "cluster check -o json"))["problems"].is_array());
}

#[test]
fn impact_of_a_command_has_the_recent_flows_and_changes_nothing() {
    let testbed = with_flow();
    let node = &testbed.node;
    for (line, result, afterwards) in [
        ("allow 8055/tcp --remove", "Would remove", "nobody"),
        ("deny any --from 172.17.0.9", "Would deny", "anyone except 172.17.0.9"),
        ("block 172.17.0.9", "Would block", "anyone except 172.17.0.9"),
    ] {
        let text = ctl(node, &format!("{line} --impact")).success();
        assert_has(&text, &[result, "LOSES ACCESS", &format!("8055/tcp anyone {afterwards} 172.17.0.9")]);

        let impact = json(&ctl(node, &format!("{line} --impact --json")));
        let rows = impact["plan"]["tables"][0]["rows"].as_array().expect("rows");
        assert_eq!(rows.iter().filter(|row| row["loses"] != "").count(), 1, "{impact}");
    }
    let undone = ctl(node, "undo --impact").success();
    assert_has(&undone, &["Would undo", "- 8056/tcp anyone nobody"]);
    assert!(!undone.contains("LOSES ACCESS"), "{undone}");
    assert!(testbed.reaches(8055) && testbed.reaches(8056));
}

#[test]
fn trial_names_the_flows_that_it_stops_and_asks_only_with_the_flag() {
    let testbed = with_flow();
    let node = &testbed.node;
    let started = json(&ctl(node, "allow 8055/tcp --remove --confirm 10m --detach --json"));
    let second = node.ctl_with(
        &["apply", "-f", "-", "--confirm", "1m", "--detach", "--json"],
        &policy("mine", "order: 5"),
    );
    assert!(second.code != 0 && json(&second)["changed"] == false, "{second:?}");
    assert_has(
        &ctl(node, "trial status").err,
        &["1 flow that worked before the trial is denied now", "8055/tcp from 172.17.0.9"],
    );
    let status = json(&ctl(node, "trial status -o json"));
    assert_eq!((&status["name"], &status["stoppedFlows"]["count"]), (&started["trial"], &json!(1)));
    assert_has(&ctl(node, "trial confirm --at-console --ask").failure(), &["not confirmed"]);
    let confirmed = ctl(node, "trial confirm --at-console");
    assert_has(&confirmed.err, &["8055/tcp from 172.17.0.9"]);
    assert_has(&confirmed.success(), &["Kept"]);

    change(node, "allow 8056/tcp --remove --confirm 10m --detach");
    assert_eq!(ctl(node, "trial confirm --at-console --ask").err, "");
}

#[test]
fn undo_takes_back_one_change_on_trial_and_leaves_later_ones() {
    let testbed = protected();
    let node = &testbed.node;
    let first = json(&ctl(node, "allow 8055/tcp --json"))["revision"].clone();
    // `change` would write a revision of its own, which `undo` would take for the last change.
    for line in ["allow 8056/tcp", "allow 8057/tcp", "block 203.0.113.7 --by jail"] {
        let _ = ctl(node, &format!("{line} --wait")).success();
    }
    let open = || [8055, 8056, 8057].map(|port| testbed.reaches(port));
    assert_has(
        &ctl(node, "undo --detach --confirm 10m").success(),
        &["- allow 8057/tcp --to h1", "Trial t-"],
    );
    assert_eq!(open(), [true, true, false]);
    change(node, "trial abort");
    let undone = ctl(node, &format!("undo {first} --now --wait")).success();
    assert_has(&undone, &[&format!("Undid change {first}.")]);
    assert_eq!(open(), [false, true, true]);
    assert_has(&ctl(node, "status").success(), &["203.0.113.7"]);
}
