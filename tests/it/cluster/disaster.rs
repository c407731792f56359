//! Disaster recovery: `snapshot restore`, `recover` and `--force-new-cluster`. Each creates a cluster with a new id
//! and the old objects, and clients notice the change.

use std::fs;
use std::path::PathBuf;

use appliance_tests::api::Api;
use appliance_tests::cluster::{Cluster, PEER_PORT};
use appliance_tests::ctl::{self, CommandOutput};
use appliance_tests::eventually::eventually;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::rng::seed;
use appliance_tests::sets::{SETS, revision};
use appliance_tests::snapshots::{restore, snapshot_command, snapshot_of};
use appliance_tests::writers::object;
use serde_json::{Value, json};

/// The number of revisions that a restore skips.
const JUMP: u64 = 1_000_000_000;

fn create(api: &Api, name: &str, content: u64) -> u64 {
    let answer = api.ask("POST", SETS, Some(&object(name, None, content))).expect("an answer");
    assert_eq!(answer.status, 201, "{:?}", answer.body);
    revision(&answer.body)
}

fn list(api: &Api) -> Value {
    api.ask("GET", SETS, None).expect("a list").body
}

fn json(printed: CommandOutput) -> Value {
    serde_json::from_str(&printed.success()).expect("JSON")
}

fn cluster_id(node: &Node) -> String {
    let text = fs::read_to_string(node.data_dir().join("identity.json")).expect("the identity");
    let identity: Value = serde_json::from_str(&text).expect("JSON");
    identity["clusterId"].as_str().expect("a cluster").to_owned()
}

/// Two kubeconfigs: one with a certificate, one with a bearer token.
struct Clients {
    folder: tempfile::TempDir,
}

impl Clients {
    fn of(node: &Node) -> Clients {
        let clients = Clients { folder: tempfile::tempdir().expect("a directory") };
        for (name, more) in [("certificate", None), ("token", Some("--token"))] {
            let file = clients.folder.path().join(name).display().to_string();
            let words = ["kubeconfig", "--role", "viewer", "-o", &file].into_iter().chain(more);
            let _ = node.ctl(&words.collect::<Vec<_>>()).success();
        }
        clients
    }

    /// Runs `ctl get` with both kubeconfigs.
    fn ask(&self, from: &Host) -> [CommandOutput; 2] {
        ["certificate", "token"].map(|name| self.ask_with(name, from, &[]))
    }

    fn ask_with(&self, name: &str, from: &Host, more: &[&str]) -> CommandOutput {
        let mut command = from.namespace.command(&prerequisites::appliance().display().to_string());
        command.arg("ctl").arg("--kubeconfig").arg(self.folder.path().join(name)).args(more);
        ctl::run(command.args(["get", "globalnetworksets", "-o", "name"]), "")
    }
}

/// Checks that a watch from a revision of the old cluster fails with 410.
fn assert_expired(api: &Api, revision: u64) {
    let path = format!("{SETS}?watch=1&resourceVersion={revision}");
    match api.watch(&path) {
        Err(error) => assert!(error.to_string().contains("410"), "{error}"),
        Ok(mut events) => {
            let event = events.next_event().expect("an event");
            assert_eq!((&event["type"], &event["object"]["code"]), (&"ERROR".into(), &410.into()), "{event}");
        }
    }
}

#[test]
fn periodic_snapshot_can_be_restored_on_another_host() {
    let lan = Lan::new();
    let arguments = ["--no-enforce", "--snapshot-interval", "1s", "--snapshot-keep", "2"];
    let mut node = Node::start_with(&lan.host(2), "h1", &arguments);
    let api = Api::new(node.socket());
    let written = create(&api, "kept", 7);
    // The node keeps only its two newest files.
    let file = node.data_dir().with_file_name("backup.snap");
    fs::copy(snapshot_of(&node, written), &file).expect("the backup");
    create(&api, "too-late", 8);
    let before = list(&api);
    node.kill();

    let status = json(snapshot_command(&["status", &file.display().to_string(), "-o", "json"]));
    assert_eq!(status["cluster"], cluster_id(&node).as_str());
    let mut other = Node::prepare(&lan.host(3), "h2", &["--no-enforce"]);
    let refused = restore(&file, &other.data_dir(), &[]);
    assert!(
        refused.code != 0 && refused.err.contains("has no node") && refused.err.contains("h1"),
        "{refused:?}"
    );
    let restored = json(restore(&file, &other.data_dir(), &["--node-name", "h2"]));
    let number = |value: &Value| value["revision"].as_u64().expect("a number");
    // The revision also depends on the clock, because another host could have restored the same file.
    assert!(number(&restored) >= number(&status) + JUMP, "{restored}");
    let again = Node::prepare(&lan.host(4), "h3", &["--no-enforce"]);
    let again = json(restore(&file, &again.data_dir(), &["--node-name", "h3"]));
    assert!(number(&again) >= number(&restored), "{again}");
    assert_eq!(restored["quarantine"], Value::Null);
    assert!(restored["authority"].as_str().is_some_and(|text| text.starts_with("new")), "{restored}");
    other.run();

    assert_ne!(cluster_id(&other), cluster_id(&node));
    let api = Api::new(other.socket());
    let after = list(&api);
    let names = |list: &Value| -> Vec<String> {
        let items = list["items"].as_array().expect("items").iter();
        items.map(|item| item["metadata"]["name"].to_string()).collect()
    };
    assert_eq!((names(&before).len(), names(&after)), (2, vec!["\"kept\"".to_owned()]));
    assert!(revision(&after) > JUMP, "{}", revision(&after));
    for old in [written, revision(&before), revision(&before) + 100] {
        assert_expired(&api, old);
    }
    assert!(create(&api, "after", 9) > revision(&after));
    let information = other.object("clusterinformation", "default");
    assert_eq!(information["spec"]["clusterGUID"], cluster_id(&other).as_str());
    other.stop();
    other.run();
    assert_eq!(names(&list(&api)).len(), 2);
}

#[test]
fn restore_replaces_only_the_data_of_a_stopped_node() {
    let lan = Lan::new();
    let host = lan.host(2);
    let mut node = Node::start_with(&host, "h1", &["--no-enforce", "--snapshot-interval", "1s"]);
    let api = Api::new(node.socket());
    let clients = Clients::of(&node);
    assert!(clients.ask(&host).iter().all(|printed| printed.code == 0), "{:?}", clients.ask(&host));
    let written = create(&api, "kept", 7);
    let file = snapshot_of(&node, written);
    let refused = restore(&file, &node.data_dir(), &[]);
    assert!(refused.code != 0 && refused.err.contains("in use"), "{refused:?}");
    create(&api, "lost", 8);
    node.stop();

    let foreign = tempfile::tempdir().expect("a directory");
    fs::write(foreign.path().join("thesis.tex"), "x").expect("a file");
    let refused = restore(&file, foreign.path(), &[]);
    assert!(refused.code != 0 && refused.err.contains("thesis.tex"), "{refused:?}");
    let mut damaged = fs::read(&file).expect("the snapshot");
    damaged.truncate(damaged.len() - 1);
    fs::write(foreign.path().join("damaged.snap"), damaged).expect("a file");
    let refused = restore(&foreign.path().join("damaged.snap"), &node.data_dir(), &[]);
    assert!(refused.code != 0 && refused.err.contains("it is incomplete"), "{refused:?}");

    let refused = restore(&file, &node.data_dir(), &["--revision-jump", "0"]);
    assert!(refused.code != 0 && refused.err.contains("--revision-jump 0 is too little"), "{refused:?}");

    let kubeconfig = fs::read_to_string(node.kubeconfig()).expect("the kubeconfig");
    let before = cluster_id(&node);
    // An old reseed request or join must not affect the new cluster.
    fs::write(node.data_dir().join("reseed"), "asked for\n").expect("the request");
    fs::write(node.data_dir().join("join.json"), "half a join").expect("the beginning of a join");
    let restored = json(restore(&file, &node.data_dir(), &[]));
    assert_eq!(restored["node"], "h1");
    assert!(restored["authority"].as_str().is_some_and(|text| text.starts_with("kept")), "{restored}");
    assert!(restored["tokens"].as_str().is_some_and(|text| text.starts_with("deleted")), "{restored}");
    let quarantine = PathBuf::from(restored["quarantine"].as_str().expect("what was before"));
    for part in ["store", "wal", "identity.json"] {
        assert!(quarantine.join(part).exists(), "{part}");
    }
    node.run();
    assert_ne!(cluster_id(&node), before);
    assert!(!node.data_dir().join("reseed").exists() && quarantine.join("reseed").exists());
    assert_eq!(list(&api)["items"].as_array().map(Vec::len), Some(1));
    let authority = |text: &str| {
        let line = text.lines().find(|line| line.contains("certificate-authority-data"));
        line.unwrap_or_default().to_owned()
    };
    let now = fs::read_to_string(node.kubeconfig()).expect("the kubeconfig");
    assert_eq!(authority(&now), authority(&kubeconfig));
    // Credentials are not restored, because they may have been revoked after the snapshot.
    for printed in clients.ask(&host) {
        assert!(printed.failure().contains("Unauthorized"));
    }
    fs::write(clients.folder.path().join("admin"), kubeconfig).expect("written");
    assert!(clients.ask_with("admin", &host, &[]).success().contains("kept"));
}

#[test]
fn repeated_restore_never_repeats_a_revision() {
    let lan = Lan::new();
    let mut node = Node::start_with(&lan.host(2), "h1", &["--no-enforce", "--snapshot-interval", "1s"]);
    let api = Api::new(node.socket());
    let written = create(&api, "kept", 7);
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::copy(snapshot_of(&node, written), file.path()).expect("the backup");
    let mut seen = Vec::new();
    for round in 0..3 {
        node.stop();
        // A jump beyond the value of the clock, so that only the data directory contains the highest revision.
        let more = ["--revision-jump", "1000000000000"];
        let _ = json(restore(file.path(), &node.data_dir(), if round == 0 { &more } else { &[] }));
        node.run();
        let listed = list(&api);
        assert_eq!(listed["items"].as_array().map(Vec::len), Some(1), "only the objects of the snapshot");
        let last = seen.last().copied().unwrap_or(written);
        assert!(revision(&listed) > last, "{} after {last}", revision(&listed));
        // Watches from old revisions must fail, so that clients list again.
        for old in &seen {
            assert_expired(&api, *old);
        }
        seen.push(revision(&listed));
        for number in 0..3 {
            seen.push(create(&api, &format!("of-round-{round}-{number}"), round));
        }
    }
}

/// The key in the data directory can decrypt every earlier CA, so the restore must check that the CA is still trusted.
#[test]
fn restore_does_not_bring_back_a_rotated_ca() {
    let lan = Lan::new();
    let host = lan.host(2);
    let mut node = Node::start_with(&host, "h1", &["--no-enforce", "--snapshot-interval", "1s"]);
    let api = Api::new(node.socket());
    let clients = Clients::of(&node);
    let written = create(&api, "kept", 7);
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::copy(snapshot_of(&node, written), file.path()).expect("the backup");

    let rotate = |body: &Value| api.ask("POST", "/cluster/ca/rotate", Some(body)).expect("an answer").status;
    assert_eq!(rotate(&json!({})), 200);
    let authority = || api.ask("GET", "/cluster/ca", None).expect("an answer").body;
    let _ =
        eventually("the new CA", authority, |state| state["phase"] == "stable" && state["generation"] == 2);
    assert_eq!(rotate(&json!({"finish": true})), 200);
    let trusted = || fs::read_to_string(node.data_dir().join("pki/ca.crt")).expect("the authorities");
    let _ = eventually("the old CA to be removed", trusted, |text| text.matches("BEGIN").count() == 1);
    node.stop();

    let restored = json(restore(file.path(), &node.data_dir(), &[]));
    let output = restored["authority"].as_str().unwrap_or_default();
    assert!(output.starts_with("new") && output.contains("rotated out"), "{restored}");
    node.run();
    assert_eq!(list(&api)["items"].as_array().map(Vec::len), Some(1));
    let [certificate, _] = clients.ask(&host);
    assert!(certificate.failure().contains("certificate"), "the old CA is not trusted");
}

#[test]
fn restore_with_the_seal_key_keeps_the_ca() {
    let lan = Lan::new();
    let mut node = Node::start_with(&lan.host(2), "h1", &["--no-enforce", "--snapshot-interval", "1s"]);
    let clients = Clients::of(&node);
    let written = create(&Api::new(node.socket()), "kept", 7);
    let file = snapshot_of(&node, written);
    node.stop();

    let host = lan.host(3);
    let mut other = Node::prepare(&host, "h2", &["--no-enforce"]);
    fs::create_dir_all(other.data_dir().join("pki")).expect("a directory");
    fs::copy(node.data_dir().join("pki/seal.key"), other.data_dir().join("pki/seal.key")).expect("the key");
    let restored = json(restore(&file, &other.data_dir(), &["--node-name", "h2"]));
    assert!(restored["authority"].as_str().is_some_and(|text| text.starts_with("kept")), "{restored}");
    other.run();
    assert_eq!(list(&Api::new(other.socket()))["items"].as_array().map(Vec::len), Some(1));
    let authority =
        |node: &Node| fs::read_to_string(node.data_dir().join("pki/ca.crt")).expect("the authority");
    assert_eq!(authority(&other), authority(&node));
    let server = format!("https://{}:6443", host.ipv4);
    let refused = clients.ask_with("certificate", &host, &["--server", &server]).failure();
    assert!(
        refused.contains("Unauthorized"),
        "the client trusts the server, but its record is gone: {refused}"
    );
}

#[test]
fn force_new_cluster_works_once() {
    let lan = Lan::new();
    let mut node = Node::start_with(&lan.host(2), "h1", &["--no-enforce"]);
    let api = Api::new(node.socket());
    let written = create(&api, "kept", 7);
    let before = (cluster_id(&node), list(&api));
    node.kill();

    // The flag also works on a member that waits for a new copy of the data.
    fs::write(node.data_dir().join("reseed"), "the log is gone\n").expect("the request");
    node.set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
    node.run();
    let alone = cluster_id(&node);
    assert_ne!(alone, before.0);
    let after = list(&api);
    assert_eq!(after["items"], before.1["items"], "every object, with its version");
    assert!(revision(&after) > JUMP);
    assert_expired(&api, written);
    let newer = create(&api, "after", 9);

    node.kill();
    node.run();
    assert_eq!(cluster_id(&node), alone, "the flag works only once");
    assert_eq!(revision(&list(&api)) / JUMP, newer / JUMP);
    let _ = node.logged("it has taken effect before");
}

/// The other two members have a quorum, so the flag would create a second cluster.
#[test]
fn force_new_cluster_is_refused_while_others_have_a_quorum() {
    let mut cluster = Cluster::form(3, seed());
    cluster.wait_healthy();
    create(&Api::new(cluster.nodes[2].socket()), "kept", 7);
    let (before, member) = (cluster_id(&cluster.nodes[2]), cluster.member_seen_by(0, 2).expect("a member"));
    cluster.nodes[2].stop();
    let files = || {
        let entries = fs::read_dir(cluster.nodes[2].data_dir()).expect("the directory");
        let mut names: Vec<_> = entries.map(|entry| entry.expect("an entry").file_name()).collect();
        names.sort();
        names
    };
    let files_before = files();

    let mut flagged = cluster.hosts[2].namespace.command(&prerequisites::appliance().display().to_string());
    let run = cluster.nodes[2].run_command();
    let refused = flagged.args(run.get_args()).arg("--force-new-cluster").output().expect("it ends");
    let output = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && output.contains("reports that the cluster has a quorum"),
        "{output}"
    );
    assert!(output.contains("Start without the flag") && output.contains("snapshot restore"), "{output}");
    assert_eq!((files(), cluster_id(&cluster.nodes[2])), (files_before, before.clone()));

    cluster.nodes[2].run();
    cluster.wait_healthy();
    assert_eq!(cluster_id(&cluster.nodes[2]), before);
    assert_eq!(cluster.member_seen_by(0, 2).expect("a member")["id"], member["id"]);
    assert_eq!(list(&Api::new(cluster.nodes[2].socket()))["items"].as_array().map(Vec::len), Some(1));

    // Without the other members, the flag works.
    for number in 0..3 {
        cluster.nodes[number].kill();
    }
    cluster.nodes[2].set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
    cluster.nodes[2].run();
    assert_ne!(cluster_id(&cluster.nodes[2]), before);
}

#[test]
fn recover_is_refused_while_the_other_members_have_a_quorum() {
    let cluster = Cluster::form(3, seed());
    let before = cluster_id(&cluster.nodes[2]);
    cluster.cut_port(2, PEER_PORT);
    let recover = || cluster.ctl(2, &["recover", "--yes", "--cluster", &before]);
    let refused = |printed: &CommandOutput| printed.code == 0 || printed.err.contains("a second cluster");
    let printed = cluster.eventually("the member to ask the others", recover, refused);
    assert_eq!(printed.code, 1, "{printed:?}");
    assert_eq!(cluster_id(&cluster.nodes[2]), before);
}

/// Waits until a node belongs to this cluster and reaches its quorum.
fn wait_followed(cluster: &Cluster, number: usize, new: &str) {
    let status =
        || cluster.status(number).map(|status| (status["cluster"].clone(), status["quorum"].clone()));
    let _ = cluster.eventually("the lost member to follow", status, |status| {
        status.as_ref().is_some_and(|(cluster, quorum)| *cluster == new && *quorum == true)
    });
}

#[test]
fn recover_continues_with_one_member_and_accepts_new_ones() {
    let cluster = &mut Cluster::form(3, seed());
    let api = Api::new(cluster.nodes[2].socket());
    let clients = Clients::of(&cluster.nodes[0]);
    create(&api, "kept", 7);
    cluster.wait_healthy();
    let before = cluster_id(&cluster.nodes[2]);
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();

    let status = || cluster.status(2);
    let _ = cluster.eventually("the quorum to be lost", status, |status| {
        status.as_ref().is_some_and(|status| {
            let members = status["members"].as_array().expect("members").iter();
            let reachable = members.filter(|member| member["reachable"] == true).count();
            status["quorum"] == false && reachable == 1
        })
    });
    // `recover` is refused for two election timeouts after the last contact.
    let recover = || cluster.ctl(2, &["recover", "--yes", "--cluster", &before]);
    let printed = cluster.eventually("the time of an election to pass", recover, |printed| {
        !printed.err.contains("An election may be in progress")
    });
    assert_eq!(printed.code, 0, "{printed:?}");
    let alone = || cluster.status(2);
    let status = cluster.eventually("the member to serve alone", alone, |status| {
        let status = status.as_ref().unwrap_or(&Value::Null);
        status["quorum"] == true && status["cluster"] != before.as_str()
    });
    assert_eq!(status.expect("a status")["members"].as_array().map(Vec::len), Some(1));
    let now = list(&api);
    assert_eq!(now["items"].as_array().map(Vec::len), Some(1));
    assert!(revision(&now) > JUMP);
    create(&api, "alone", 8);
    // The kubeconfigs list all members, and the remaining one accepts them.
    for printed in clients.ask(&cluster.hosts[2]) {
        assert!(printed.success().contains("alone"));
    }

    // A lost member returns with data of the old cluster. It must not affect the new one. It ignores the address of a host that
    // does not exist any more.
    cluster.nodes[0].set_argument("--join", "172.17.0.98:6443");
    cluster.nodes[0].use_test_clock();
    cluster.nodes[0].spawn();
    super::wait_quorum_lost(cluster, 0);
    assert_ne!(cluster_id(&cluster.nodes[0]), cluster_id(&cluster.nodes[2]));

    let number = cluster.add_host();
    cluster.begin_join(number, 2);
    let seen = || cluster.member_seen_by(2, number);
    let _ = cluster.eventually("the new member to be a voter", seen, |member| {
        member.as_ref().is_some_and(|member| member["role"] == "voter")
    });
    let joined = || list(&Api::new(cluster.nodes[number].socket()))["items"].as_array().map(Vec::len);
    let _ = cluster.eventually("the new member to have all data", joined, |items| *items == Some(2));

    // Without a leader it looks for the recovered cluster, and joins it without a command.
    let new = cluster_id(&cluster.nodes[2]);
    cluster.nodes[0].skip_wait_for_leader();
    wait_followed(cluster, 0, &new);
    // Another one returns while the member that was recovered is off.
    cluster.wait_role(0, "voter");
    cluster.nodes[2].stop();
    cluster.wait_leader(&[0, number]);
    cluster.nodes[1].skip_wait_for_leader();
    cluster.nodes[1].spawn();
    wait_followed(cluster, 1, &new);
    let items = list(&Api::new(cluster.nodes[0].socket()))["items"].as_array().map(Vec::len);
    assert_eq!(items, Some(2));
}

#[test]
fn force_new_cluster_has_no_effect_on_a_new_directory() {
    let lan = Lan::new();
    let mut node = Node::prepare(&lan.host(2), "h1", &["--no-enforce"]);
    node.set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
    node.run();
    let first = cluster_id(&node);
    node.stop();
    node.run();
    assert_eq!(cluster_id(&node), first);
}
