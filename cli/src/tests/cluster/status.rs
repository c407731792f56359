//! `cluster status`, `ping` and the feature level.

use appliance_resources::Kind;

use super::*;

#[test]
fn raise_feature_level_names_the_old_members_and_asks() {
    let node = TestNode::new();
    let mut status = healthy();
    status["featureLevel"] = json!(1);
    for (member, level) in [(0, 2), (1, 2), (2, 1)] {
        status["members"][member]["featureLevel"] = json!(level);
    }
    node.answers("GET /cluster/status", 200, status.clone());
    node.answers("POST /cluster/feature-level", 200, json!({"message": "the feature level is 2"}));
    let result = node.ctl("cluster status -o wide", "");
    assert!(result.out.contains("Features: level 1\n"), "{}", result.out);
    assert!(
        result.out.contains("Upgrade n3: until then the cluster refuses rules that need the newer version"),
        "{}",
        result.out
    );
    let asked = node.ctl("cluster raise-feature-level", "");
    assert!(asked.status == 1 && asked.err.contains("although n3 does not support it"), "{asked:?}");
    let result = node.ctl("cluster raise-feature-level --yes", "");
    assert_eq!((result.status, result.out.as_str()), (0, "the feature level is 2\n"));
    status["featureLevel"] = json!(2);
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, status);
    let again = node.ctl("cluster raise-feature-level --yes", "");
    let nothing = "Nothing to do: the feature level is 2, and no member keeps it from rising.\n";
    assert_eq!(again, super::result(0, nothing, ""));
}

#[test]
fn status_of_a_healthy_cluster() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());

    let result = node.ctl("cluster status -o wide", "");
    for expected in [
        "1 of the 3 hosts that vote may fail",
        "Quorum:   yes: 3 of 3 voters reachable, 2 needed\nLeader:   n1, term 3\nRevision: 40 on n1\n",
        "Restart:  safe for any one member\n",
    ] {
        assert!(result.status == 0 && result.out.contains(expected), "{expected}: {result:?}");
    }

    let json: Value = serde_json::from_str(&node.ctl("cluster status -o json", "").out).unwrap();
    assert_eq!((&json["members"], &json["problems"]), (&healthy()["members"], &json!([])));
    let wide = node.ctl("member list -o wide", "");
    assert!(
        wide.status == 0 && wide.out.contains("00000000000000n2") && wide.out.contains("n2:2380"),
        "{wide:?}"
    );
}

#[test]
fn status_without_quorum_has_advice_and_fails() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, without_quorum());

    let result = node.ctl("cluster status", "");
    for expected in [
        "x The rules cannot be changed from n1 now\n",
        "needs 2 of the 3 hosts that vote, and this host reaches 1",
        "repair the network to them: n2 (n2:2380, last contact 5 min ago), n3 (",
        "run on a reachable host: appliance recover\n",
    ] {
        assert!(result.status == 1 && result.out.contains(expected), "{expected}: {result:?}");
    }
}

#[test]
fn status_lists_objects_that_are_not_enforced() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    let refusal =
        |n: usize| json!({"kind": "Profile", "name": format!("p{n:02}"), "reason": "it does not exist"});
    let refusals: Vec<Value> = (0..22).map(refusal).collect();
    let report = json!({"kind": "NodeReport", "metadata": {"name": "n1"}, "status": {"refusals": refusals}});
    node.api.state().put(Kind::NodeReport, report);
    let result = node.ctl("cluster status", "");
    for expected in [
        "  - Not enforced: Profile(p00) on n1: it does not exist\n",
        "  - Not enforced: Profile(p21) on n1: it does not exist\n",
    ] {
        assert!(result.status == 0 && result.out.contains(expected), "{result:?}");
    }
    assert!(result.out.contains("has 22 problems"), "{result:?}");
}

#[test]
fn status_lists_endpoints_whose_node_is_not_a_member() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    for (name, host) in [("good", "n1"), ("lost", "n33")] {
        let endpoint = json!({"kind": "HostEndpoint", "metadata": {"name": name}, "spec": {"node": host}});
        node.api.state().put(Kind::HostEndpoint, endpoint);
    }
    let result = node.ctl("cluster status", "");
    let expected = "  - Not enforced: HostEndpoint(lost) on n33: the cluster has no member with this name\n";
    assert!(result.out.contains(expected) && !result.out.contains("(good)"), "{result:?}");
}

#[test]
fn status_does_not_wait_for_an_unavailable_node() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    // A second attempt would be answered.
    node.api.state().busy = 1;
    let result = node.ctl("cluster status", "");
    assert!(result.status == 1 && result.err.starts_with("the node has no status yet: "), "{result:?}");
    assert_eq!(node.ctl("cluster status", "").status, 0);
}

#[test]
fn ping_names_the_hosts_that_do_not_answer() {
    let node = TestNode::new();
    node.answers("POST /cluster/ping", 200, json!({"answered": 3, "missing": [], "milliseconds": 40}));
    assert_eq!(node.ctl("cluster ping", ""), super::result(0, "All 3 hosts answered within 40 ms.\n", ""));
    let node = TestNode::new();
    node.answers(
        "POST /cluster/ping",
        200,
        json!({"answered": 1, "missing": ["n2", "n3"], "milliseconds": 5_000}),
    );
    let expected = "1 of 3 hosts answered. No answer from n2, n3.\n";
    assert_eq!(node.ctl("cluster ping --timeout 5s", ""), super::result(1, expected, ""));
}
