//! Tests of what a write does with the result of its check for a lock-out.

use serde_json::json;

use super::trial::{DRY_RUN, at_terminal, in_session, node, ready_for_trial, transaction};
use super::*;

const COMMIT: &str = "POST /apis/appliance/v1/transactions?fieldValidation=Strict";
const UNKNOWN: &str = "it is unknown whether this change can lock you out";

/// The check of a node at which one object alone cuts off the operator, and two together do not.
fn one_object_cuts_off(spec: &Value) -> Value {
    let risk = match spec["objects"].as_array().unwrap().len() {
        1 => json!({"kind": "CutsOffOperator", "otherHosts": ["db1"]}),
        _ => json!({"kind": "None"}),
    };
    json!({"closedLogins": [], "warnings": [], "checkedAddresses": [], "risk": risk})
}

/// A node that has the first object of the file, and refuses to create it again.
fn node_with_first_object() -> (TestNode, String) {
    let node = TestNode::with(&[HEP1]);
    let field = json!({"path": "operations[0].object", "reason": [{"text": "it exists"}]});
    let cause = json!({"field": "operations[0].object", "reason": "AlreadyExists", "message": "it exists"});
    let refusal = json!({"kind": "Status", "code": 409, "message": "refused", "details": {"causes": [cause]}, "failure": {"invalidFields": [field]}});
    node.answers(DRY_RUN, 409, refusal);

    let (node, _) = ready_for_trial(node);
    let file = node.file("two.yaml", &documents(&[HEP1, HEP2]));
    (node, file)
}

#[test]
fn unreadable_check_is_a_trial_at_a_terminal_and_a_warning_in_a_script() {
    let (node, file) = node();
    node.api.state().findings = Some(|_| json!("nonsense"));

    let tried = at_terminal(&node, &format!("apply -f {file}"), "\n");
    assert!(tried.status == 3 && tried.err.contains("could not be checked"), "{tried:?}");
    assert!(node.names("hep").is_empty());

    let written = in_session(&node, &format!("apply -f {file}"), "");
    assert!(written.status == 0 && written.err.contains(UNKNOWN), "{written:?}");
}

#[test]
fn risk_of_a_later_version_is_a_trial() {
    let (node, file) = node();
    node.api.state().findings = Some(
        |_| json!({"closedLogins": [], "warnings": [], "checkedAddresses": [], "risk": {"kind": "New", "more": 1}}),
    );

    assert_eq!(at_terminal(&node, &format!("apply -f {file}"), "\n").status, 3);
}

#[test]
fn trial_asks_for_a_login_to_the_endangered_host() {
    let (node, file) = node();
    node.api.state().findings = Some(one_object_cuts_off);

    let started = in_session(&node, &format!("apply -f {file} --confirm 60s --detach"), "");
    assert!(started.err.contains("Log in to db1 before you keep the change"), "{started:?}");

    let asked = at_terminal(&node, "trial confirm", "n\n");
    assert!(asked.err.contains("although it can lock you out of db1?"), "{asked:?}");
}

#[test]
fn skipped_object_is_neither_checked_nor_tried() {
    let (node, file) = node_with_first_object();
    node.api.state().findings = Some(one_object_cuts_off);

    let tried = at_terminal(&node, &format!("create -f {file} --skip-exists"), "\n");
    assert_eq!(tried.status, 3, "{tried:?}");
    assert_eq!(node.stored("trial t-1")["spec"]["put"][0]["metadata"]["name"], "endpoint2");
}

#[test]
fn refused_object_stops_a_file_whose_rest_cuts_off_the_operator() {
    let (node, file) = node_with_first_object();
    node.api.state().findings = Some(one_object_cuts_off);

    let refused = at_terminal(&node, &format!("create -f {file}"), "");
    assert!(refused.status == 1 && refused.err.contains("nothing was changed"), "{refused:?}");
    assert_eq!(node.names("hep"), ["endpoint1"]);
}

#[test]
fn terminal_writes_the_safe_rest_of_a_file_in_one_transaction() {
    let (node, file) = node_with_first_object();
    node.answers(COMMIT, 200, transaction(&["created"]));

    let partial = at_terminal(&node, &format!("create -f {file}"), "");
    assert!(
        partial.status == 1 && partial.err.contains("written: created HostEndpoint(endpoint2)"),
        "{partial:?}"
    );
    assert_eq!(node.sent().iter().filter(|(request, _)| request == COMMIT).count(), 1);
}

#[test]
fn script_is_warned_if_other_objects_are_written_than_were_checked() {
    let (foreseen, file) = node_with_first_object();
    assert!(!in_session(&foreseen, &format!("create -f {file}"), "").err.contains(UNKNOWN));

    let (unforeseen, _) = ready_for_trial(TestNode::with(&[HEP1]));
    assert!(in_session(&unforeseen, &format!("create -f {file}"), "").err.contains(UNKNOWN));
}

#[test]
fn script_is_warned_before_it_writes_on_after_an_unforeseen_refusal() {
    let (node, _) = ready_for_trial(TestNode::with(&[HEP1]));
    let file = node.file("two.yaml", &documents(&[HEP1, HEP2]));

    let err = in_session(&node, &format!("create -f {file} -v"), "").err;
    let (earlier, later) = err.split_once("HostEndpoint(endpoint1) failed").unwrap();
    assert!(earlier.contains(UNKNOWN) && !later.contains(UNKNOWN), "{err}");
}

#[test]
fn warning_says_why_the_node_has_refused_the_whole_dry_run() {
    let node = TestNode::new();
    node.answers(DRY_RUN, 400, json!({"kind": "Status", "code": 400, "message": "too many operations"}));
    let file = node.file("two.yaml", &documents(&[HEP1, HEP2]));

    let written = in_session(&node, &format!("create -f {file}"), "");
    assert!(written.status == 0 && written.err.contains("too many operations"), "{written:?}");
}

#[test]
fn long_file_of_skipped_objects_needs_no_dry_run() {
    let endpoints = Vec::from_iter((0..101).map(|number| HEP3.replace("endpoint3", &format!("e{number}"))));
    let text = endpoints.join("---\n");
    let node = TestNode::with(&[&text]);
    let file = node.file("long.yaml", &text);

    assert_eq!(in_session(&node, &format!("create -f {file} --skip-exists"), "").status, 0);
    assert!(node.sent().iter().all(|(request, _)| request != DRY_RUN));
}

#[test]
fn interrupted_label_and_deletion_name_what_they_have_written() {
    for (words, requests, expected) in [
        ("label hep endpoint1 endpoint2 a=b", 4, "set label a on hep endpoint1\n"),
        ("delete hep endpoint1 endpoint2", 1, "was written: deleted HostEndpoint(endpoint1)\n"),
    ] {
        let node = TestNode::with(&[HEP1, HEP2]);
        node.api.state().requests.clear();
        node.api.state().quorum_lost_after = Some(requests);

        let CommandResult { status, out, err } = node.ctl(words, "");
        assert!(status == 1 && format!("{out}{err}").contains(expected), "{out}{err}");
    }
}

#[test]
fn trial_does_not_reuse_the_preview_of_a_direct_write() {
    let node = TestNode::new();
    let preview = "POST /apis/appliance/v1/commands?dryRun=All";
    node.answers(preview, 201, json!({"status": {"changed": false}}));
    node.answers("POST /apis/appliance/v1/commands", 201, json!({"status": {"changed": false}}));

    node.ctl("undo 5 --detach", "");
    let previews = node.sent().into_iter().filter(|(request, _)| request == preview);
    assert_eq!(Vec::from_iter(previews.map(|(_, body)| body["spec"]["trial"].is_string())), [false, true]);
}

#[test]
fn way_back_is_named_only_for_a_stored_change() {
    const WAY_BACK: &str = "To take the change back, run `appliance undo`";
    let (node, file) = node();
    node.api.state().findings = Some(one_object_cuts_off);

    let tried = at_terminal(&node, &format!("apply -f {file}"), "\n");
    assert!(tried.status == 3 && !tried.err.contains(WAY_BACK), "{tried:?}");

    let stored = in_session(&node, &format!("apply -f {file}"), "");
    assert_eq!(stored.err.matches(WAY_BACK).count(), 1, "{stored:?}");
}
