//! Snapshots, recovery and reseeding.

use appliance_resources::Kind;
use sha2::{Digest, Sha256};

use super::*;
use crate::tests::get::stripped;
use crate::views::snapshot::SECOND_FILE;

#[test]
fn removed_node_is_reported_and_cannot_recover() {
    let node = TestNode::new();
    let mut status = without_quorum();
    status["members"][0]["role"] = json!("removed");
    node.answers("GET /cluster/status", 200, status);
    let result = node.ctl("cluster status", "");
    assert!(
        result.status == 1 && result.out.starts_with("x n1 is no member of the cluster any more\n"),
        "{result:?}"
    );
    let result = node.ctl("recover --yes --cluster c1", "");
    assert_eq!(result, super::result(1, "", "n1 was removed from the cluster: recover on another member\n"));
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
    let saved = node.ctl(&save, "");
    assert!(
        saved.out.starts_with(&format!("* Saved and verified {} (2 kB)\n", place.display())),
        "{saved:?}"
    );
    assert!(saved.out.contains(SECOND_FILE), "{saved:?}");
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
    let fields = "* The file is intact (1 kB)\n  Rules:        3\n  Last change:  42\n  Cluster:      c1\n";
    assert_eq!(result, super::result(0, fields, ""));
    let result = ctl(&["calicoctl", "snapshot", "status", "/x/bad.snapshot"], "");
    assert_eq!(result, super::result(1, "", "/x/bad.snapshot: its hash does not match\n"));
    let line =
        ["calicoctl", "snapshot", "restore", "/x/good.snapshot", "--data-dir", "/y", "--node-name", "n9"];
    let result = ctl(&line, "");
    assert_eq!(result.status, 0);
    for expected in ["with n9 as its only host", "appliance token create"] {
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
    let expected = "n4 has newer data than n1: run `appliance recover` there, or use --force here and lose the newer data";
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
    node.answers("POST /cluster/tokens", 201, json!({"address": "10.0.0.1:6443", "token": "T"}));
    let result = node.ctl_interactive("recover", "c1\n");
    let printed = stripped(&result.err);
    for expected in [
        "Cluster c1: 1 of 3 hosts that vote are reachable, 2 are needed.\n",
        "HOST   STATE\nn1     here\nn2     lost\nn3     lost\n",
        "Try first to start n2, n3.",
        "every write that only n2, n3 had",
    ] {
        assert!(printed.contains(expected), "{expected}: {printed}");
    }
    let expected = "Recovered: you can change the rules again, and n1 is the only host that votes.\n\n\
                    The other hosts (n2, n3) join this cluster by themselves within two minutes. Run this on a host that does not:\n  systemctl stop appliance\n  \
                    mkdir /var/lib/appliance.before-recovery\n  \
                    find /var/lib/appliance -mindepth 1 -maxdepth 1 ! -name dataplane -exec mv -t \
                    /var/lib/appliance.before-recovery {} +\n  \
                    appliance join 10.0.0.1:6443 --token T\n  systemctl start appliance\n\
                    The token is valid for 24 h. Each host keeps enforcing its last rules meanwhile, also after a \
                    reboot.\nRemove the hosts that are lost: `appliance member list` shows those that have not returned.\n";
    assert_eq!((result.status, result.out.as_str()), (0, expected));
    assert_eq!(
        node.sent()[0],
        ("POST /cluster/recover".to_string(), json!({"cluster": "c1", "force": false}))
    );
}

#[test]
fn reseed_needs_a_confirmation() {
    let node = TestNode::new();
    node.answers("GET /cluster/status", 200, healthy());
    node.answers("POST /cluster/reseed", 202, json!({}));
    let result = node.ctl("node reseed", "");
    assert!(result.status == 1 && result.err.starts_with("n1 will move its data aside"), "{result:?}");
    let done = "n1 fetches a new copy; `appliance cluster status` shows the progress.\n";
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
