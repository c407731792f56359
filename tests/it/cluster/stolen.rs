//! `member remove --stolen`, and the hosts that are missing after a recovery.

use std::fs;
use std::process::Stdio;

use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::{remote, run};
use appliance_tests::eventually::eventually_true;
use appliance_tests::prerequisites::appliance;
use appliance_tests::replicas::{add_replicas, add_restricted, wait_follows};
use appliance_tests::rng::seed;
use appliance_tests::snapshots::restore;

/// The HTTP status with which the first host answers the node certificate of another one.
fn status_for_node(cluster: &Cluster, number: usize) -> String {
    let pki = cluster.nodes[number].data_dir().join("pki");
    let mut curl = cluster.hosts[0].namespace.command("curl");
    curl.current_dir(pki).args([
        "-sk",
        "-o",
        "/dev/null",
        "-w",
        "%{http_code}",
        "--cert",
        "node.crt",
        "--key",
        "node.key",
    ]);
    run(curl.arg("https://127.0.0.1:6443/cluster/status"), "").out
}

#[test]
fn stolen_voter_is_followed_by_a_rotation_with_a_new_seal_key() {
    let mut cluster = Cluster::form(3, seed());
    let edge = add_restricted(&mut cluster);
    let seal = |cluster: &Cluster, number: usize| {
        fs::read(cluster.nodes[number].data_dir().join("pki/seal.key")).expect("a key")
    };
    let stolen_seal = seal(&cluster, 2);
    let file = cluster.nodes[2].data_dir().with_file_name("kubeconfig").display().to_string();
    let _ = cluster.ctl(2, &["kubeconfig", "--role", "admin", "--user", "thief", "-o", &file]).success();
    cluster.nodes[2].kill();
    let _ = cluster.wait_leader(&[0, 1]);
    let mut watch = cluster.hosts[0].namespace.command(&appliance().display().to_string());
    watch
        .args(["ctl", "--kubeconfig", &file, "get", "globalnetworksets", "--watch"])
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut watch = watch.spawn().expect("started");

    let printed = cluster.ctl(0, &["member", "remove", "h3", "--stolen", "--yes"]).success();
    assert!(printed.contains("of thief") && printed.contains("ca rotate --finish"), "{printed}");
    eventually_true("the watch of the thief to end", || watch.try_wait().expect("a status").is_some());
    assert_eq!(status_for_node(&cluster, 2), "401");
    let finish = || cluster.ctl(0, &["ca", "rotate", "--finish", "--yes"]);
    let _ = cluster.eventually("the rotation", finish, |printed| printed.code == 0);
    let tokens = cluster.ctl(0, &["token", "list"]).success();
    assert!(tokens.starts_with("No token is valid"), "the tokens of the old CA are gone: {tokens}");
    eventually_true("the members to have only the new seal key", || {
        let new = seal(&cluster, 0);
        new == seal(&cluster, 1) && new.len() == stolen_seal.len() && new != stolen_seal
    });
    let _ = cluster.ctl(0, &["member", "remove", "h3", "--stolen", "--yes"]).success();
    cluster.nodes[edge].stop();
    cluster.nodes[edge].run();
    wait_follows(&cluster, edge, "after");
    let history = cluster.ctl(0, &["history", "--limit", "1000", "-o", "wide"]).success();
    assert_eq!(history.matches("began a rotation").count(), 1, "{history}");

    let printed = cluster.ctl(0, &["member", "remove", "h4", "--stolen", "--yes"]).success();
    assert!(printed.contains("no rotation is needed"), "{printed}");
    assert_eq!(status_for_node(&cluster, edge), "401");
}

#[test]
fn after_a_restore_hosts_count_only_when_they_have_joined_again() {
    let mut cluster = Cluster::form(1, seed());
    let edge = add_restricted(&mut cluster);
    let lost = add_replicas(&mut cluster, 1)[0];
    let file = cluster.nodes[0].data_dir().with_file_name("backup");
    let _ = cluster.ctl(0, &["snapshot", "save", &file.display().to_string()]).success();
    assert_eq!([edge, lost].map(|number| status_for_node(&cluster, number)), ["200", "200"]);
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    let _ = restore(&file, &cluster.nodes[0].data_dir(), &[]).success();
    cluster.nodes[0].run();

    let absent =
        |cluster: &Cluster| cluster.ctl(0, &["member", "list"]).out.matches("has not returned").count();
    eventually_true("the hosts to be listed", || absent(&cluster) == 2);
    assert_eq!([edge, lost].map(|number| status_for_node(&cluster, number)), ["401", "401"]);
    let refused =
        remote(&cluster.hosts[0], cluster.nodes[lost].kubeconfig(), &cluster.hosts[0], &["token", "list"]);
    assert!(refused.code != 0 && refused.err.contains("nauthorized"), "{refused:?}");
    let _ = cluster.ctl(0, &["member", "remove", "h3", "--yes"]).success();

    // Its restriction holds, whatever the token says.
    let mut reset = cluster.hosts[edge].namespace.command(&appliance().display().to_string());
    let _ =
        run(reset.args(["reset", "--yes", "--data-dir"]).arg(cluster.nodes[edge].data_dir()), "").success();
    cluster.begin_join(edge, 0);
    wait_follows(&cluster, edge, "restored");
    assert_eq!(absent(&cluster), 0);
    assert_eq!(cluster.member_seen_by(0, edge).expect("a member")["restricted"], true);
}
