//! Members and leadership.

use appliance_protocol::admin_plan::AdminPlan;

use super::*;

#[test]
fn member_removal_needs_a_confirmation() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    node.answers("POST /cluster/plans", 200, json!(AdminPlan::nothing()));
    let removed = json!({"message": "n2 is removed; its host keeps enforcing"});
    node.answers("DELETE /cluster/members/00000000000000n2", 200, removed);
    let question = "n2 (00000000000000n2) will be removed from the cluster permanently. Its host keeps enforcing its last rules.";
    let result = node.ctl("member remove n2", "yes\n");
    let refused = format!("{question}\nnothing was changed: confirm with --yes\n");
    assert_eq!(result, super::result(1, "", &refused));
    let result = node.ctl_interactive("member remove n2", "no\n");
    assert_eq!(
        result,
        super::result(1, "", &format!("{question}\nContinue? Type yes: nothing was changed\n"))
    );
    assert_eq!(node.sent(), []);
    for result in [
        node.ctl_interactive("member remove n2", "yes\n"),
        node.ctl("member remove 00000000000000n2 --yes", ""),
    ] {
        assert!(result.status == 0 && result.out.starts_with("* Removed n2."), "{result:?}");
    }
    let requests: Vec<String> = node.sent().into_iter().map(|(request, _)| request).collect();
    assert_eq!(requests, ["DELETE /cluster/members/00000000000000n2"; 2]);
    let forced = node.ctl("member remove n2 --yes --force", "");
    assert!(forced.status != 0 && forced.err.contains("--force"), "there is no --force: {forced:?}");
    assert_eq!(node.sent().len(), 2);
    let result = node.ctl("member remove n9 --yes", "");
    assert_eq!(result, super::result(1, "", "there is no member 'n9'; the members are n1, n2, n3\n"));
}

#[test]
fn members_are_promoted_and_leadership_is_transferred() {
    let node = TestNode::new();
    node.answers("POST /cluster/members/n4/promote", 200, json!({"message": "n4 is a voter", "member": {}}));
    let conflict =
        json!({"kind": "Status", "code": 409, "reason": "Conflict", "message": "n2 is a learner already"});
    node.answers("POST /cluster/members/n2/demote", 409, conflict);
    node.answers("POST /cluster/leader", 200, json!({"leader": {"id": "00000000000000n3", "name": "n3"}}));
    assert!(node.ctl("member promote n4", "").out.starts_with("* n4 votes now\n"));
    assert_eq!(node.ctl("member demote n2", ""), result(1, "", "n2 is a learner already\n"));
    assert_eq!(node.ctl("leader transfer n3", ""), result(0, "n3 (00000000000000n3) is the leader.\n", ""));
    assert_eq!(node.ctl("leader transfer", "").status, 0);
    let sent = node.sent();
    assert_eq!((&sent[2].1, &sent[3].1), (&json!({"to": "n3"}), &json!({"to": null})));
}
