//! The commands that manage the cluster. This file has what their tests share.

mod credentials;
mod members;
mod recovery;
mod status;
mod views;

use serde_json::json;

use super::*;

fn member(name: &str, role: &str, reachable: bool, applied: u64) -> Value {
    json!({"id": format!("00000000000000{name}"), "name": name, "role": role, "leader": false,
           "peer": [format!("{name}:2380")], "api": ["10.0.0.1:6443"], "version": "0.1.0",
           "reachable": reachable, "lastContactMs": if reachable { 40 } else { 300_000 }, "applied": applied,
           "last": applied, "lastTerm": 3, "lag": 0, "revision": 40, "enforcedRevision": 40, "enforcement": "Enforcing", "reportedMs": 9_000,
           "diverged": false, "certificateExpires": "2026-03-31T00:00:00Z"})
}

/// Three voters. `n1` answers and is the leader.
fn healthy() -> Value {
    let mut leader = member("n1", "voter", false, 7);
    (leader["leader"], leader["lastContactMs"]) = (json!(true), Value::Null);
    let members = [leader, member("n2", "voter", true, 7), member("n3", "voter", true, 6)];
    json!({"cluster": "c1", "quorum": true, "leader": "00000000000000n1", "term": 3, "revision": 40,
           "node": "00000000000000n1", "members": members, "autopilot": {"replaceAfterSeconds": null}, "alarms": []})
}

fn without_quorum() -> Value {
    let mut status = healthy();
    (status["quorum"], status["leader"]) = (json!(false), Value::Null);
    for index in [1, 2] {
        status["members"][index]["reachable"] = json!(false);
        status["members"][index]["lastContactMs"] = json!(300_000);
    }
    status["members"][0]["leader"] = json!(false);
    status
}

#[test]
fn cluster_errors_say_what_to_do() {
    for (code, expected) in [
        (403, "connection is unauthorized: only admins"),
        (503, "the node cannot serve this now: only admins; `appliance cluster status` shows why"),
        (
            504,
            "the outcome is unknown: only admins; the change may or may not have been made, check with `appliance cluster status`",
        ),
    ] {
        let node = TestNode::new();
        node.answers(
            "POST /cluster/leader",
            code,
            json!({"kind": "Status", "code": code, "message": "only admins"}),
        );
        assert_eq!(node.ctl("leader transfer", ""), result(1, "", &format!("{expected}\n")));
    }
}

#[test]
fn every_cluster_command_has_an_example_in_its_help() {
    for words in [
        "token create",
        "cluster status",
        "member promote",
        "member demote",
        "member remove",
        "leader transfer",
        "snapshot save",
        "snapshot status",
        "snapshot restore",
        "recover",
        "node reseed",
        "ca rotate",
        "kubeconfig",
    ] {
        let line: Vec<&str> = ["calicoctl"].into_iter().chain(words.split(' ')).chain(["--help"]).collect();
        let result = ctl(&line, "");
        let example = format!("appliance {words}");
        assert!(
            result.status == 0 && result.out.contains("Examples:") && result.out.contains(&example),
            "{words}: {result:?}"
        );
    }
}
