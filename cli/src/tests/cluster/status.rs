//! `cluster status`, `ping` and the feature level.

use appliance_resources::Kind;

use super::*;
use crate::tests::get::stripped;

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
    let result = node.ctl("cluster status", "");
    assert!(result.out.contains("Features: level 1\n"), "{}", result.out);
    assert!(
        result.out.contains("Upgrade n3: until then the cluster stays at feature level 1"),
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
    let result = node.ctl("cluster status", "");
    let expected = "\
Cluster:  c1
Quorum:   yes: 3 of 3 voters reachable, 2 needed
Leader:   n1, term 3
Revision: 40 on n1
Restart:  safe for any one member

NAME   ROLE     CONTACT    APPLIED   LAG   ENFORCED   ENFORCEMENT   REPORTED   CERTIFICATE
n1     leader   here       7         0     40         Enforcing     9s ago     89d
n2     voter    40ms ago   7         0     40         Enforcing     9s ago     89d
n3     voter    40ms ago   6         0     40         Enforcing     9s ago     89d

No problems found.
";
    assert_eq!((result.status, stripped(&result.out).as_str(), result.err.as_str()), (0, expected, ""));
    let json = node.ctl("cluster status -o json", "");
    assert_eq!(serde_json::from_str::<Value>(&json.out).unwrap(), healthy());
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
    let expected = "\
Cluster:  c1
Quorum:   NO: 1 of 3 voters reachable, 2 needed
Leader:   none, term 3
Revision: 40 on n1

NAME   ROLE    CONTACT       APPLIED   LAG   ENFORCED   ENFORCEMENT   REPORTED   CERTIFICATE
n1     voter   here          7         0     40         Enforcing     9s ago     89d
n2     voter   LOST 5m ago   7         0     40         Enforcing     9s ago     89d
n3     voter   LOST 5m ago   6         0     40         Enforcing     9s ago     89d

What to do:
  - NO QUORUM: 1 of 3 voters are reachable from here, 2 are needed. Writes are not possible. All hosts keep enforcing \
their policy, and `appliance ctl get --stale` still works.
  - Start 1 of these hosts (`systemctl start appliance`), or repair the network to them: n2 (n2:2380, last contact \
5m ago), n3 (n3:2380, last contact 5m ago).
  - If they run, follow the alarms about copies and clocks. If they have new addresses, start this node with \
--join ADDRESS:6443.
  - Only if they are lost permanently, run on a reachable host: appliance ctl recover
";
    assert_eq!((result.status, stripped(&result.out).as_str()), (1, expected));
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
        "\nNot enforced:\n  - Profile(p00) on n1: it does not exist\n",
        "  - 2 more; to see them all: appliance ctl get nodereport -o yaml\n",
    ] {
        assert!(result.status == 0 && result.out.contains(expected), "{result:?}");
    }
    assert!(!result.out.contains("No problems found"), "{result:?}");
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
    let expected = "Not enforced:\n  - HostEndpoint(lost) on n33: the cluster has no member with this name\n";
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
