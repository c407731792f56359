//! The commands that manage the cluster.

use appliance_resources::Kind;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::get::stripped;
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
fn removed_node_is_reported_and_cannot_recover() {
    let node = TestNode::new();
    let mut status = without_quorum();
    status["members"][0]["role"] = json!("removed");
    node.answers("GET /cluster/status", 200, status);
    let result = node.ctl("cluster status", "");
    assert!(
        result.status == 1 && result.out.contains("Quorum:   this node was removed from the cluster\n"),
        "{result:?}"
    );
    let result = node.ctl("recover --yes --cluster c1", "");
    assert_eq!(result, super::result(1, "", "n1 was removed from the cluster: recover on another member\n"));
}

#[test]
fn tokens_are_created_listed_and_revoked() {
    let node = TestNode::new();
    let join = "appliance run --join 10.0.0.1:6443 --token at1.0123456789.s.p";
    let made = json!({"id": "0123456789", "token": "at1.0123456789.s.p", "expires": "2026-01-01T00:15:00Z", "join": join});
    node.answers("POST /cluster/tokens", 201, made);
    let token = json!({"id": "0123456789", "role": "node", "created": "2026-01-01T00:00:00Z", "createdBy": "root",
                       "expires": "2026-01-01T00:15:00Z", "usesLeft": null, "usedBy": ["n2", "n3"], "description": "rack"});
    node.answers("GET /cluster/tokens", 200, json!({"items": [token]}));
    node.answers("DELETE /cluster/tokens/0123456789", 200, json!({"kind": "Status", "status": "Success"}));
    let result = node.ctl("token create --ttl 15m --uses 2 --description rack", "");
    let expected =
        format!("# Valid for 2 hosts until 2026-01-01T00:15:00Z. Run this on the new host:\n{join}\n");
    assert_eq!(result, super::result(0, &expected, ""));
    let wanted = json!({"ttlSeconds": 900, "uses": 2, "role": "node", "description": "rack"});
    assert_eq!(node.sent()[0], ("POST /cluster/tokens".to_string(), wanted));
    let result = node.ctl("token list", "");
    let expected = "ID           EXPIRES                USES LEFT   USED BY   CREATED BY   DESCRIPTION\n\
                    0123456789   2026-01-01T00:15:00Z   any         n2,n3     root         rack\n\n";
    assert_eq!(stripped(&result.out), expected);
    let result = node.ctl("token revoke 0123456789", "");
    assert_eq!(result, super::result(0, "Token 0123456789 is revoked.\n", ""));
    let bad = node.ctl("token create --ttl soon", "");
    let expected =
        "invalid value 'soon' for '--ttl <DURATION>': not a duration; examples are 90s, 15m, 1h30m and 30d\n";
    assert_eq!(bad, super::result(1, "", expected));
}

#[test]
fn errors_name_the_flag_for_the_lifetime() {
    let node = TestNode::new();
    let status = json!({"code": 400, "message": "ttlSeconds: must be between 60 (1m) and 2592000 (30d)"});
    node.answers("POST /cluster/tokens", 400, status);
    let expected = "--ttl must be between 60 (1m) and 2592000 (30d)\n";
    assert_eq!(node.ctl("token create --ttl 1s", ""), result(1, "", expected));
}

#[test]
fn member_removal_needs_a_confirmation() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    let removed = json!({"message": "n2 is removed; its host keeps enforcing"});
    node.answers("DELETE /cluster/members/00000000000000n2", 200, removed);
    let question = "n2 (00000000000000n2) will be removed from the cluster permanently. Its host keeps enforcing its last policy.";
    let result = node.ctl("member remove n2", "yes\n");
    let refused = format!("{question}\nnothing was changed: confirm with --yes\n");
    assert_eq!(result, super::result(1, "", &refused));
    let result = node.ctl_interactive("member remove n2", "no\n");
    assert_eq!(
        result,
        super::result(1, "", &format!("{question}\nContinue? Type yes: nothing was changed\n"))
    );
    assert_eq!(node.sent(), []);
    let done = "n2 is removed; its host keeps enforcing\n\
                Its Node and its host endpoints are still stored. To delete them: appliance ctl delete node n2\n";
    let result = node.ctl_interactive("member remove n2", "yes\n");
    assert_eq!((result.status, result.out.as_str()), (0, done));
    assert_eq!(node.ctl("member remove 00000000000000n2 --yes", ""), super::result(0, done, ""));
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
    assert_eq!(node.ctl("member promote n4", ""), result(0, "n4 is a voter\n", ""));
    assert_eq!(node.ctl("member demote n2", ""), result(1, "", "n2 is a learner already\n"));
    assert_eq!(node.ctl("leader transfer n3", ""), result(0, "n3 (00000000000000n3) is the leader.\n", ""));
    assert_eq!(node.ctl("leader transfer", "").status, 0);
    let sent = node.sent();
    assert_eq!((&sent[2].1, &sent[3].1), (&json!({"to": "n3"}), &json!({"to": null})));
}

#[test]
fn incomplete_snapshot_is_not_saved() {
    let node = TestNode::new();
    let content = b"rows of a store".repeat(100);
    let whole = [content.as_slice(), &Sha256::digest(&content)].concat();
    let place = node.folder.path().join("saved.snapshot");
    let save = format!("snapshot save {}", place.display());
    node.api.state().snapshot = whole[..whole.len() - 1].to_vec();
    let failed = node.ctl(&save, "");
    assert!(failed.status == 1 && failed.err.contains("hash of the snapshot does not match"), "{failed:?}");
    let left = || std::fs::read_dir(node.folder.path()).unwrap().count();
    assert_eq!(left(), 1, "only the socket: {failed:?}");

    node.api.state().snapshot = whole.clone();
    let expected = format!("Saved {}: revision 42, {} bytes, verified.\n", place.display(), whole.len());
    assert_eq!(node.ctl(&save, ""), result(0, &expected, ""));
    assert_eq!(std::fs::read(&place).unwrap(), whole);
    let refused = node.ctl(&save, "");
    let expected = format!("{}: the file exists; replace it with --force\n", place.display());
    assert_eq!(refused, result(1, "", &expected));
    assert_eq!(node.ctl(&format!("{save} --force"), "").status, 0);
    assert_eq!(left(), 2);
}

#[test]
fn snapshot_status_and_restore_need_no_node() {
    let result = ctl(&["calicoctl", "snapshot", "status", "/x/good.snapshot"], "");
    assert_eq!(result, super::result(0, "cluster:  c1\nrevision: 42\nbytes:    1000\n", ""));
    let result = ctl(&["calicoctl", "snapshot", "status", "/x/bad.snapshot"], "");
    assert_eq!(result, super::result(1, "", "/x/bad.snapshot: its hash does not match\n"));
    let line =
        ["calicoctl", "snapshot", "restore", "/x/good.snapshot", "--data-dir", "/y", "--node-name", "n9"];
    let result = ctl(&line, "");
    assert_eq!(result.status, 0);
    for expected in
        ["node:     n9\n", "revision: 1000000042\n", "--data-dir /y", "appliance ctl token create"]
    {
        assert!(result.out.contains(expected), "{expected}: {result:?}");
    }
}

#[test]
fn recovery_is_refused_with_quorum_or_older_data() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    let result = node.ctl("recover --yes --cluster c1", "");
    assert!(result.status == 1 && result.err.contains("has a quorum, so it needs no recovery"), "{result:?}");

    let node = TestNode::new();
    let mut status = without_quorum();
    status["members"]
        .as_array_mut()
        .unwrap()
        .extend([member("n4", "voter", true, 9), member("n5", "voter", false, 0)]);
    node.answers("GET /cluster/status", 200, status);
    let result = node.ctl("recover --yes --cluster c1", "");
    let last = result.err.lines().last();
    let expected = "n4 has newer data than n1: run `appliance ctl recover` there, or use --force here and lose the newer data";
    assert_eq!((result.status, last), (1, Some(expected)));
    assert_eq!(node.sent(), []);
}

#[test]
fn recovery_is_refused_during_a_possible_election() {
    let node = TestNode::new();
    let mut electing = without_quorum();
    electing["members"][1] = member("n2", "voter", true, 7);
    node.answers("GET /cluster/status", 200, electing);
    let result = node.ctl("recover --yes --cluster c1", "");
    let last = result.err.lines().last().unwrap_or_default();
    let expected =
        "nothing was changed: 2 voters are reachable and 2 are needed, so there may be an election.";
    assert!(result.status == 1 && last.starts_with(expected) && last.ends_with("--force"), "{result:?}");
    assert_eq!(node.sent(), []);

    node.answers("POST /cluster/recover", 409, json!({"message": "not now"}));
    let _ = node.ctl("recover --yes --cluster c1 --force", "");
    assert_eq!(node.sent(), [("POST /cluster/recover".to_string(), json!({"cluster": "c1", "force": true}))]);
}

#[test]
fn recovery_asks_for_the_cluster_id_and_prints_the_join_commands() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, without_quorum());
    let refused = node.ctl("recover --yes", "");
    let expected = "nothing was changed: --yes alone is not enough; confirm with --yes --cluster c1";
    assert_eq!((refused.status, refused.err.lines().last()), (1, Some(expected)));
    let refused = node.ctl_interactive("recover", "c2\n");
    assert!(
        refused.err.ends_with("nothing was changed: 'c2' is not the id of this cluster\n"),
        "{refused:?}"
    );
    assert_eq!(node.sent(), []);

    let mut recovered = healthy();
    recovered["members"].as_array_mut().unwrap().truncate(1);
    recovered["revision"] = json!(1_000_041);
    node.answers("GET /cluster/status", 200, recovered);
    node.answers("POST /cluster/recover", 202, json!({"message": "n1 starts again alone"}));
    node.answers(
        "POST /cluster/tokens",
        201,
        json!({"join": "appliance run --join 10.0.0.1:6443 --token T"}),
    );
    let result = node.ctl_interactive("recover", "c1\n");
    let printed = stripped(&result.err);
    for expected in [
        "Cluster c1: 1 of 3 voters are reachable, 2 are needed.\n",
        "NAME   ROLE    STATE   APPLIED   LAST   LAST TERM   REVISION\nn1     voter   here    7         7      3           40\n",
        "n3     voter   lost    6         6      3           40\n",
        "Try first to start n2, n3.",
        "every write that only n2, n3 had",
    ] {
        assert!(printed.contains(expected), "{expected}: {printed}");
    }
    let expected = "Recovered: n1 is the leader and accepts writes, at revision 1000041.\n\n\
                    The other hosts (n2, n3) join this cluster by themselves within two minutes. Run this on a host that does not:\n  systemctl stop appliance\n  \
                    mkdir /var/lib/appliance.before-recovery\n  \
                    find /var/lib/appliance -mindepth 1 -maxdepth 1 ! -name dataplane -exec mv -t \
                    /var/lib/appliance.before-recovery {} +\n  \
                    appliance run --join 10.0.0.1:6443 --token T\n\
                    The token is valid for 24 h. Each host keeps enforcing its last policy meanwhile, also after a \
                    reboot.\n";
    assert_eq!((result.status, result.out.as_str()), (0, expected));
    assert_eq!(node.sent()[0], ("POST /cluster/recover".to_string(), json!({"cluster": "c1"})));
}

#[test]
fn reseed_needs_a_confirmation() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    node.answers("POST /cluster/reseed", 202, json!({}));
    let result = node.ctl("node reseed", "");
    assert!(result.status == 1 && result.err.starts_with("n1 will move its data aside"), "{result:?}");
    let done = "n1 fetches a new copy; `appliance ctl cluster status` shows the progress.\n";
    assert_eq!(node.ctl("node reseed --yes", ""), super::result(0, done, ""));
}

#[test]
fn stopped_node_is_reseeded_through_its_data_directory() {
    let node = TestNode::new();
    let result = node.ctl("node reseed --data-dir /d/stopped", "");
    assert!(
        result.status == 1 && result.err.starts_with("At its next start, the node in /d/stopped will"),
        "{result:?}"
    );
    let done = "n1 fetches a new copy at its next start\n";
    assert_eq!(node.ctl("node reseed --data-dir /d/stopped --yes", ""), super::result(0, done, ""));
    let result = node.ctl("node reseed --data-dir /d/running --yes", "");
    assert!(result.status == 1 && result.err.contains("/d/running: in use"), "{result:?}");
    assert_eq!(node.sent(), []);
}

#[test]
fn ca_is_replaced_in_two_steps() {
    let node = TestNode::new();
    let answer = |phase: &str, waiting: &[&str]| {
        json!({"generation": 2, "phase": phase, "waitingFor": waiting, "certificates": [
            {"sha256": "aa11bb22cc33dd44ee55", "notAfter": "2046-01-01T00:00:00Z", "state": "current"}]})
    };
    node.answers("GET /cluster/ca", 200, answer("distributing", &["n3"]));
    node.answers("POST /cluster/ca/rotate", 200, answer("distributing", &["n3"]));
    let table = "SHA256             STATE     EXPIRES\naa11bb22cc33dd44   current   2046-01-01T00:00:00Z\n\n";
    let expected = format!("{table}Generation 2, distributing. Waiting for: n3\n");
    for words in ["ca status", "ca rotate"] {
        assert_eq!(stripped(&node.ctl(words, "").out), expected);
    }
    let result = node.ctl("ca rotate --finish --yes", "");
    assert!(result.status == 1 && result.err.starts_with("n3 would no longer be trusted"), "{result:?}");
    let asked = node.ctl("ca rotate --finish --force", "");
    assert!(
        asked.status == 1
            && asked.err.contains("must be removed and must join again with an empty data directory: n3."),
        "{asked:?}"
    );
    assert_eq!(node.ctl("ca rotate --finish --force --yes", "").status, 0);
    assert_eq!(
        node.ctl("ca rotate --force", "").status,
        1,
        "n3 must join again, so this needs a confirmation"
    );
    let bodies: Vec<Value> = node.sent().into_iter().map(|(_, body)| body).collect();
    assert_eq!(bodies, [json!({"finish": false, "force": false}), json!({"finish": true, "force": true})]);
}

#[test]
fn unfinished_ca_rotation_is_not_stable() {
    let node = TestNode::new();
    let certificates = ["current", "previous"].map(
        |state| json!({"sha256": "aa11bb22cc33dd44ee55", "notAfter": "2046-01-01T00:00:00Z", "state": state}),
    );
    let answer = json!({"generation": 2, "phase": "stable", "waitingFor": [], "certificates": certificates,
                        "message": "make new kubeconfigs"});
    node.answers("GET /cluster/ca", 200, answer);
    let printed = node.ctl("ca status", "").out;
    assert!(printed.ends_with("Generation 2, waiting for --finish. make new kubeconfigs\n"), "{printed}");
}

#[test]
fn kubeconfig_lists_every_server() {
    let node = TestNode::new();
    let answer = json!({"token": "ab1.x.y", "ca": "CA", "servers": ["https://10.0.0.1:6443", "https://[fd00::2]:6443"],
                        "expires": "2026-01-02T00:00:00Z"});
    node.answers("POST /cluster/credentials", 201, answer);
    let expected = "\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: Q0E=
    extensions:
    - extension:
        servers:
        - https://10.0.0.1:6443
        - https://[fd00::2]:6443
      name: appliance
    server: https://10.0.0.1:6443
    tls-server-name: appliance
  name: appliance
contexts:
- context:
    cluster: appliance
    namespace: default
    user: grafana
  name: appliance
current-context: appliance
kind: Config
users:
- name: grafana
  user:
    token: ab1.x.y
";
    let result = node.ctl("kubeconfig --role viewer --user grafana --ttl 30d --token", "");
    assert_eq!(result, super::result(0, expected, ""));
    let wanted =
        json!({"user": "grafana", "role": "viewer", "ttlSeconds": 2_592_000, "kind": "token", "csr": null});
    assert_eq!(node.sent()[0].1, wanted);

    let place = node.folder.path().join("grafana.kubeconfig").display().to_string();
    let words = format!("kubeconfig --role viewer --user grafana --token -o {place}");
    let printed = format!("Wrote {place}: grafana, viewer, until 2026-01-02T00:00:00Z.\n");
    assert_eq!(node.ctl(&words, ""), super::result(0, &printed, ""));
    use std::os::unix::fs::PermissionsExt;
    assert_eq!(std::fs::metadata(&place).unwrap().permissions().mode() & 0o777, 0o600);
    let refused = node.ctl(&words, "");
    assert!(refused.status == 1 && refused.err.contains("the file exists"), "{refused:?}");
    assert_eq!(node.sent().len(), 2, "no credential is issued if the file cannot be written");
}

#[test]
fn kubeconfig_can_contain_a_certificate() {
    let node = TestNode::new();
    let answer =
        json!({"certificate": "CERT", "key": "KEY", "ca": "CA", "servers": ["https://10.0.0.1:6443"]});
    node.answers("POST /cluster/credentials", 201, answer);
    let result = node.ctl("kubeconfig --role admin", "");
    for expected in ["client-certificate-data: Q0VSVA==", "client-key-data: S0VZ", "name: admin"] {
        assert!(result.out.contains(expected), "{result:?}");
    }
    assert!(!result.out.contains("extensions"), "{result:?}");
    assert_eq!(node.ctl("kubeconfig --role unknown", "").status, 1);
}

#[test]
fn credentials_are_listed_and_revoked() {
    let node = TestNode::new();
    let one = json!({"id": "c1", "user": "grafana", "role": "viewer", "created": "a", "expires": "b", "createdBy": "root"});
    node.answers("GET /cluster/credentials", 200, json!({"items": [one]}));
    node.answers("DELETE /cluster/credentials/c1", 200, json!({"message": "c1 is revoked"}));
    let expected = "ID   USER      ROLE     CREATED   EXPIRES   CREATED BY\nc1   grafana   viewer   a         b         root\n\n";
    assert_eq!(stripped(&node.ctl("credential list", "").out), expected);
    assert_eq!(node.ctl("credential revoke c1", ""), result(0, "c1 is revoked\n", ""));
}

#[test]
fn cluster_errors_say_what_to_do() {
    for (code, expected) in [
        (403, "connection is unauthorized: only admins"),
        (503, "the node cannot serve this now: only admins; `appliance ctl cluster status` shows why"),
        (
            504,
            "the outcome is unknown: only admins; the change may or may not have been made, check with `appliance ctl cluster status`",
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
    let older = TestNode::new().ctl("token list", "");
    assert!(older.err.contains("runs an older version"), "{older:?}");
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
        let example = format!("appliance ctl {words}");
        assert!(
            result.status == 0 && result.out.contains("Examples:") && result.out.contains(&example),
            "{words}: {result:?}"
        );
    }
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

#[test]
fn datastore_is_exported_only_while_it_is_locked() {
    let node = TestNode::with(&[HEP1, TIER_ADMIN, &GNP1.replace("tier: default", "tier: admin")]);
    let information = |ready: bool| {
        json!({"kind": "ClusterInformation", "apiVersion": "projectcalico.org/v3",
        "metadata": {"name": "default"}, "spec": {"datastoreReady": ready}})
    };
    node.api.state().put(Kind::ClusterInformation, information(true));
    let refused = node.ctl("datastore migrate export", "");
    assert!(refused.status == 1 && refused.err.starts_with("datastore is not locked. Run "), "{refused:?}");
    let ready = || node.stored("clusterinfo default")["spec"]["datastoreReady"].clone();
    assert_eq!(node.ctl("datastore migrate lock", ""), result(0, "Datastore locked.\n", ""));
    assert_eq!(ready(), false);
    assert_eq!(node.ctl("datastore migrate unlock", ""), result(0, "Datastore unlocked.\n", ""));
    assert_eq!(ready(), true);

    node.api.state().put(Kind::ClusterInformation, information(false));
    let exported = node.ctl("datastore migrate export", "");
    assert_eq!(exported.status, 0, "{exported:?}");
    let copy = TestNode::new();
    let applied = result(0, "Successfully applied 3 resource(s)\n", "");
    assert_eq!(copy.ctl("apply -f -", &exported.out), applied, "tiers are before their policies");
    assert_eq!(copy.stored("hep endpoint1")["spec"], node.stored("hep endpoint1")["spec"]);
}
