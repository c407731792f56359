//! Tests of `--confirm` and `trial`.

use appliance_resources::Kind;
use serde_json::json;

use super::*;

pub(super) const DRY_RUN: &str = "POST /apis/appliance/v1/transactions?fieldValidation=Strict&dryRun=All";
const WHO_AM_I: &str = "POST /apis/authentication.k8s.io/v1/selfsubjectreviews";
const STARTED: &str = "Trial t-1 is active on 1 host.\n";
const REVERTS: &str = "It reverts in 1:00 unless you confirm it.\n";
const QUESTION: &str = "Keep this change? [y/N] ";
const HINT: &str = "To keep it, open a second terminal, log in, and run: appliance trial confirm t-1\n";
const WAITING: &str = "Press Enter to revert now. ";

/// The response to a dry run with these effects.
pub(super) fn transaction(effects: &[&str]) -> serde_json::Value {
    let results = effects.iter().map(|effect| json!({"kind": "HostEndpoint", "name": "e", "result": effect}));
    json!({"kind": "Transaction", "apiVersion": "appliance/v1", "metadata": {}, "results": Vec::from_iter(results)})
}

/// A node that enforces the next trial, and a manifest.
pub(super) fn node() -> (TestNode, String) {
    ready_for_trial(TestNode::new())
}

pub(super) fn ready_for_trial(node: TestNode) -> (TestNode, String) {
    node.answers(DRY_RUN, 200, transaction(&["created"]));
    node.answers("GET /cluster/status", 200, json!({"node": "1", "members": [{"id": "1", "name": "n1"}]}));
    node.answers(WHO_AM_I, 201, json!({"status": {"userInfo": {"username": "root"}}}));
    let report = json!({"metadata": {"name": "n1"}, "status": {"state": "Enforcing",
        "trial": {"name": "t-1", "state": "InForce"}}});
    node.api.state().put(Kind::NodeReport, report);
    let file = node.file("hep.yaml", HEP1);
    (node, file)
}

/// Runs a command in an SSH session, with these answers.
pub(super) fn in_session(node: &TestNode, words: &str, typed: &str) -> CommandResult {
    node.ctl_in(words, typed, |env| {
        env.interactive = true;
        env.ssh_connection = || Some("192.0.2.1 5 192.0.2.2 22".to_string());
    })
}

fn writes(node: &TestNode) -> usize {
    node.api.state().requests.iter().filter(|request| request.contains("/trials")).count()
}

#[test]
fn answer_decides_about_the_change() {
    let reverted = "Not confirmed. The change is reverted.\n\
                    The change may stay in force on some hosts until the time of the trial is over. After that:\n\
                    The rules from before the trial are in force again, also those that it was meant to correct.\n";
    for (typed, status, out, err) in
        [("y\n", 0, "Kept as change 3.\n", ""), ("n\n", 3, "", reverted), ("", 3, "", reverted)]
    {
        let (node, file) = node();
        let decided = node.ctl_interactive(&format!("apply -f {file} --confirm 60s --at-console"), typed);
        assert_eq!(decided, result(status, &format!("{STARTED}{REVERTS}{QUESTION}{out}"), err), "{typed:?}");
        let trial = node.stored("trial t-1");
        assert_eq!(trial["spec"]["duration"], "60s");
        assert_eq!(trial["spec"]["put"][0]["metadata"]["name"], "endpoint1");
    }
}

/// A node that says of each change that it cuts off the operator, and has another effect.
fn node_with_findings() -> (TestNode, String) {
    let (node, file) = node();
    node.api.state().findings = Some(|_| {
        json!({"closedLogins": [], "checkedAddresses": [], "risk": {"kind": "CutsOffOperator", "otherHosts": []}, "warnings": [
        {"reason": "CutsOffOperator", "message": "cut off"}, {"reason": "ClosesMore", "message": "more"}]})
    });
    (node, file)
}

/// Runs a command in an SSH session whose output is a terminal too.
pub(super) fn at_terminal(node: &TestNode, words: &str, typed: &str) -> CommandResult {
    node.ctl_in(words, typed, |env| {
        env.interactive = true;
        env.console.terminal = true;
        env.ssh_connection = || Some("192.0.2.1 5 192.0.2.2 22".to_string());
    })
}

#[test]
fn yaml_that_cuts_off_the_operator_is_a_trial_only_at_a_terminal() {
    let (node, file) = node_with_findings();

    let tried = at_terminal(&node, &format!("apply -f {file}"), "\n");
    assert!(tried.status == 3 && tried.err.contains("so it is a trial"), "{tried:?}");
    assert!(node.names("hep").is_empty());

    let in_pipe = in_session(&node, &format!("apply -f {file}"), "");
    assert!(
        in_pipe.status == 0 && in_pipe.err.starts_with("Warning: cut off\nWarning: more\n"),
        "{in_pipe:?}"
    );
    assert_eq!(node.names("hep"), ["endpoint1"]);
}

#[test]
fn command_that_cuts_off_the_operator_is_a_trial_unless_it_is_local_or_a_dry_run() {
    const COMMANDS: &str = "POST /apis/appliance/v1/commands";
    let (node, _) = node_with_findings();
    let status =
        json!({"status": {"changed": true, "deleted": [{"kind": "GlobalNetworkPolicy", "name": "vpn"}]}});
    node.answers(COMMANDS, 201, status.clone());
    node.answers(&format!("{COMMANDS}?dryRun=All"), 201, status);

    for (flag, trial) in [("", Some("120s")), ("--local", None), ("--dry-run", None)] {
        let removed = at_terminal(&node, &format!("allow 51820/udp --remove {flag}"), "");
        let (_, sent) = node.sent().pop().unwrap();

        assert_eq!(sent["spec"]["trial"].as_str(), trial, "{flag}");
        assert_eq!(removed.err.matches("Warning: ").count(), 1, "{removed:?}");
    }
}

#[test]
fn confirmation_asks_if_the_trial_cuts_off_the_new_login() {
    let (node, file) = node_with_findings();
    assert_eq!(in_session(&node, &format!("apply -f {file} --confirm 60s --detach"), "").status, 0);

    let refused = at_terminal(&node, "trial confirm", "n\n");
    assert!(refused.status == 1 && refused.err.contains("although it can lock you out?"), "{refused:?}");
    assert_eq!(at_terminal(&node, "trial confirm", "y\n").status, 0);
}

#[test]
fn old_session_cannot_confirm_but_is_asked_again() {
    let (node, file) = node();
    node.api.state().refused_decisions = vec!["This connection is older than the change. Log in again."];
    let decided = in_session(&node, &format!("create -f {file} --confirm 60s"), "y\n\n");
    assert_eq!(decided.status, 3, "{decided:?}");
    assert_eq!(decided.out, format!("{STARTED}{HINT}{REVERTS}{WAITING}{REVERTS}{WAITING}"));
    let expected = "This connection is older than the change. Log in again.\n\
                    To keep the change, open a second terminal, log in, and run `appliance trial confirm t-1`.\n";
    assert!(decided.err.starts_with(expected), "{decided:?}");
}

#[test]
fn nothing_starts_if_the_operator_could_not_decide() {
    let (node, file) = node();
    let apply = format!("apply -f {file} --confirm 60s");
    for (refused, expected) in [
        (node.ctl(&apply, ""), "standard input is no terminal: add --probe HOST:PORT or --detach"),
        (node.ctl_interactive(&apply, "y\n"), "add --at-console if you are at the console of this host"),
        (
            in_session(&node, &format!("{apply} --probe 127.0.0.1:1"), ""),
            "--probe cannot confirm a change over this SSH session",
        ),
        (
            node.ctl(&format!("{apply} --at-console --probe 127.0.0.1:1"), ""),
            "no TCP connection to 127.0.0.1:1",
        ),
    ] {
        assert_eq!((refused.status, refused.out.as_str()), (1, ""), "{refused:?}");
        assert!(refused.err.contains(expected) && refused.err.contains("nothing was changed"), "{refused:?}");
    }
    assert_eq!(writes(&node), 0);
}

#[test]
fn probes_decide_without_a_question() {
    let (node, file) = node();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let probe = listener.local_addr().unwrap();
    let kept = node.ctl(&format!("apply -f {file} --confirm 60s --at-console --probe {probe}"), "");
    assert_eq!(kept, result(0, &format!("{STARTED}{REVERTS}Kept as change 3.\n"), ""));
}

#[test]
fn member_that_never_enforces_does_not_prevent_a_probe() {
    let (node, file) = node();
    let members = json!({"node": "1", "members": [{"id": "1", "name": "n1"}, {"id": "2", "name": "n2"}]});
    node.api.state().cluster.insert("GET /cluster/status".to_string(), vec![(200, members)]);
    node.api
        .state()
        .put(Kind::NodeReport, json!({"metadata": {"name": "n2"}, "status": {"state": "Disabled"}}));
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let probe = listener.local_addr().unwrap();
    let kept = node.ctl(&format!("apply -f {file} --confirm 60s --at-console --probe {probe}"), "");
    assert!(kept.status == 0 && kept.out.contains("n2 runs with --no-enforce"), "{kept:?}");
}

#[test]
fn start_without_an_answer_may_have_begun_the_trial() {
    let (node, file) = node();
    node.api.state().uncertain_trial = true;
    let unknown = node.ctl(&format!("apply -f {file} --confirm 60s --detach"), "");
    assert!(unknown.status == 4 && unknown.err.contains("The trial may have begun."), "{unknown:?}");
}

#[test]
fn unchanged_node_in_the_file_is_no_part_of_the_trial() {
    let (node, _) = node();
    let effects = transaction(&["unchanged", "created"]);
    node.api.state().cluster.insert(DRY_RUN.to_string(), vec![(200, effects)]);
    let manifest =
        format!("apiVersion: projectcalico.org/v3\nkind: Node\nmetadata: {{name: n1}}\n---\n{HEP1}");
    let started = node.ctl("apply -f - --confirm 60s --detach", &manifest);
    assert_eq!(started, result(0, &format!("{STARTED}{REVERTS}{HINT}"), ""));
    assert_eq!(node.stored("trial t-1")["spec"]["put"][0]["kind"], "HostEndpoint");
}

#[test]
fn detached_trial_is_decided_later() {
    let (node, file) = node();
    let started = node.ctl(&format!("apply -f {file} --confirm 60s --detach"), "");
    assert_eq!(started, result(0, &format!("{STARTED}{REVERTS}{HINT}"), ""));
    let status = node.ctl("trial status", "").out;
    let expected = "Trial t-1 of root is active on 1 host.\nIt reverts within 1:00 unless you confirm it: appliance trial confirm t-1\n";
    assert_eq!(status, expected);
    let kept = node.ctl("trial confirm", "");
    assert_eq!((kept.status, kept.out.as_str()), (0, "Kept as change 3.\n"));
    let again = node.ctl("trial confirm", "");
    assert!(
        again.status == 1 && again.err.starts_with("no trial is open: t-1 has ended (Confirmed)"),
        "{again:?}"
    );
    let missing = node.ctl("trial abort other", "");
    assert_eq!(missing.err, "there is no trial 'other'; `appliance get trials` lists them\n");
}

#[test]
fn operator_without_a_connection_learns_that_the_nodes_return() {
    let (node, file) = node();
    // The dry run, the trial, the status and the reports are answered.
    node.api.state().quorum_lost_after = Some(4);
    let lost = in_session(&node, &format!("apply -f {file} --confirm 60s"), "y\n");
    assert_eq!((lost.status, lost.out), (4, format!("{STARTED}{HINT}{REVERTS}{WAITING}")));
    assert_eq!(
        lost.err,
        "No member answers. Each host reverts the change by itself within 65s.\n\
         The rules from before the trial are then in force again.\n"
    );
}

#[test]
fn confirmation_without_an_answer_may_still_take_effect() {
    let (node, file) = node();
    assert_eq!(node.ctl(&format!("apply -f {file} --confirm 60s --detach"), "").status, 0);
    node.api.state().uncertain = true;
    let unknown = node.ctl("trial confirm t-1", "");
    let expected = "No member answers. Each host reverts the change by itself within 65s.\n\
                    The rules from before the trial are then in force again.\n\
                    The confirmation may still take effect: check with `appliance trial status t-1`.\n";
    assert!(unknown.status == 4 && unknown.err.ends_with(expected), "{unknown:?}");
}

#[test]
fn deletions_patches_and_labels_can_be_tried() {
    let (node, _) = node();
    assert_eq!(node.ctl("create -f -", HEP2).status, 0);
    let deleted = in_session(&node, "delete hep endpoint2 --confirm 5m", "y\n");
    assert!(deleted.out.contains("It reverts in 5:00"), "{deleted:?}");
    let trial = node.stored("trial t-1");
    assert_eq!(trial["spec"]["delete"], json!([{"kind": "HostEndpoint", "name": "endpoint2"}]));

    let (node, _) = self::node();
    assert_eq!(node.ctl("create -f -", HEP2).status, 0);
    let patched =
        in_session(&node, "patch hep endpoint2 -p {\"spec\":{\"node\":\"n9\"}} --confirm 60s", "y\n");
    assert_eq!(patched.status, 0, "{patched:?}");
    let object = node.stored("trial t-1")["spec"]["put"][0].clone();
    assert_eq!(
        (&object["spec"]["node"], &object["metadata"]["resourceVersion"]),
        (&json!("n9"), &json!("2"))
    );

    let (node, _) = self::node();
    assert_eq!(node.ctl("create -f -", HEP2).status, 0);
    let labelled = in_session(&node, "label hep endpoint2 zone=a --confirm 60s", "y\n");
    assert_eq!(labelled.status, 0, "{labelled:?}");
    assert_eq!(node.stored("trial t-1")["spec"]["put"][0]["metadata"]["labels"]["zone"], "a");
}

#[test]
fn edit_can_be_tried_and_its_text_is_not_lost() {
    let (node, _) = node();
    assert_eq!(node.ctl("create -f -", HEP2).status, 0);
    let ended = node.ctl_in("edit hep endpoint2 --confirm 60s --at-console", "n\n", |env| {
        env.interactive = true;
        env.editor = "sed -i 's/node: .*/node: n9/'".to_string();
    });
    assert_eq!(ended.status, 3, "{ended:?}");
    assert_eq!(node.stored("trial t-1")["spec"]["put"][0]["spec"]["node"], "n9");
    assert_ne!(node.stored("hep endpoint2")["spec"]["node"], "n9");
    let (_, path) = ended.err.trim_end().split_once("your text is in ").expect("a file");
    assert!(std::fs::read_to_string(path).unwrap().contains("node: n9"));
    std::fs::remove_file(path).unwrap();
}

#[test]
fn options_of_a_trial_never_cause_a_direct_write() {
    for other in ["", "--wait", "--sever", "--dry-run=server"] {
        for option in ["--probe=host:22", "--detach", "--at-console"] {
            let words =
                ["ctl", "apply", "-f", "-", option, other].into_iter().filter(|word| !word.is_empty());
            assert!(Calicoctl::try_parse_from(words).is_err(), "{option} {other}");
        }
    }
    assert!(Calicoctl::try_parse_from(["ctl", "apply", "-f", "-", "--confirm=5s", "--detach"]).is_ok());
}
