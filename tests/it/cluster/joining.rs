//! Joining a cluster: through any member, at the same time, after an interruption, and after a removal.

use std::time::Duration;
use std::{fs, thread};

use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::run;
use appliance_tests::prerequisites;
use appliance_tests::replicas::REPLICA_ONLY;
use appliance_tests::rng::{Rng, seed};
use appliance_tests::sets::{self, SETS};

fn prepared(size: usize) -> Cluster {
    Cluster::prepare(size, Options { seed: seed(), ..Options::default() })
}

#[test]
fn hosts_can_join_at_the_same_time_through_any_member() {
    let mut cluster = prepared(5);
    cluster.nodes[0].run();
    cluster.join(1, 0);
    let token = cluster.token(1, &[]);
    // Both hosts join at the same time with one token, through a member that may not be the leader.
    for number in [2, 3] {
        cluster.begin_join_with(number, 1, &token);
    }
    for number in [2, 3] {
        cluster.wait_role(number, "voter");
    }
    cluster.join(4, 3);
    cluster.wait_healthy();
}

#[test]
fn interrupted_join_is_continued_by_the_same_command() {
    let mut cluster = prepared(3);
    cluster.nodes[0].run();
    let mut rng = Rng::new(seed());
    for number in [1, 2] {
        // The token has one use. A repeated join counts once.
        let token = cluster.token(0, &["--uses", "1"]);
        for _ in 0..4 {
            cluster.begin_join_with(number, 0, &token);
            thread::sleep(Duration::from_millis(rng.below(600)));
            if cluster.nodes[number].pid().is_some() {
                cluster.nodes[number].kill();
            }
        }
        cluster.begin_join_with(number, 0, &token);
        cluster.wait_role(number, "voter");
    }
    cluster.wait_healthy();
    let status = cluster.status(0).expect("a status");
    assert_eq!(status["members"].as_array().map(Vec::len), Some(3), "{status}");
}

#[test]
fn removed_node_refuses_writes_and_can_join_again() {
    let mut cluster = Cluster::form(3, seed());
    let mut watch = cluster.apis()[2].watch(&format!("{SETS}?watch=1")).expect("a watch");
    let _ = cluster.ctl(0, &["member", "remove", &name(2), "--yes"]).success();
    let _ = cluster.nodes[2].logged("removed");
    assert_eq!(watch.next_event(), None, "the watch must end");
    // The restart can interrupt the node in any step after its removal.
    cluster.restart(2);
    let write = || {
        let set = "{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {name: no}}";
        cluster.nodes[2].ctl_with(&["create", "-f", "-"], set)
    };
    let refused = cluster.eventually("the removal to be reported", write, |write| {
        write.code != 0 && write.err.contains("removed")
    });
    assert!(!refused.out.contains("created"), "{refused:?}");
    let set = sets::object("no", None, 1, &[]);
    let answer = cluster.apis()[2].ask("POST", SETS, Some(&set)).expect("an answer");
    assert_eq!(answer.status, 503, "{answer:?}");
    assert!(answer.body.to_string().contains("removed from its cluster"), "{answer:?}");
    let status = cluster.status(2).expect("a status");
    assert_eq!(status["quorum"], false, "{status}");
    let local = cluster.apis()[2].ask("GET", "/apis/projectcalico.org/v3/tiers?resourceVersion=0", None);
    assert_eq!(local.expect("an answer").status, 200, "local reads still work");
    let watch = cluster.apis()[2].ask("GET", &format!("{SETS}?watch=1&resourceVersion=1"), None);
    assert_eq!(watch.expect("an answer").status, 503, "watches are refused");
    cluster.nodes[2].kill();
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("delete its data");
    cluster.join(2, 1);
    cluster.wait_healthy();
}

#[test]
fn reseed_is_refused_at_once_after_another_voter_has_stopped() {
    let mut cluster = Cluster::form(3, seed());
    cluster.make_leader(0);
    let logged_before = cluster.nodes[2].log().len();
    cluster.nodes[1].kill();
    let log = || cluster.nodes[2].log().split_off(logged_before);
    let _ = cluster.eventually("h3 to notice it", log, |log| log.contains("cannot connect to member"));

    let refused = cluster.ctl(2, &["node", "reseed", "--yes"]).failure();

    assert!(refused.contains("only 1 of the 2 other voters answer"), "{refused}");
}

#[test]
fn replica_is_reseeded() {
    let mut cluster = Cluster::form(1, seed());
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment(REPLICA_ONLY, "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    let id = || cluster.member_seen_by(0, replica).map(|member| member["id"].clone());
    let serves = || cluster.ctl(replica, &["get", "nodes"]).code;
    let _ = cluster.eventually("the replica to serve", serves, |code| *code == 0);
    let before = id();

    let reseed = || cluster.ctl(replica, &["node", "reseed", "--yes"]);
    let _ = cluster.eventually("the reseed", reseed, |printed| printed.code == 0);

    let _ = cluster.eventually("a new id", id, |id| id.is_some() && *id != before);
    let _ = cluster.eventually("the replica to serve again", serves, |code| *code == 0);
}

#[test]
fn one_of_two_voters_must_be_demoted_before_a_reseed() {
    let cluster = Cluster::form(2, seed());
    let before = cluster.member_seen_by(0, 1).expect("a member")["id"].clone();
    let reseed = || cluster.ctl(1, &["node", "reseed", "--yes"]);
    let refused = reseed().failure();
    assert!(refused.contains(&format!("appliance member demote {}", name(1))), "{refused}");
    cluster.wait_healthy();

    let _ = cluster.ctl(0, &["member", "demote", &name(1)]).success();
    let demoted = || cluster.member_seen_by(1, 1).map(|member| member["role"].clone());
    cluster.eventually("it to be a learner", demoted, |role| {
        role.as_ref().is_some_and(|role| role == "learner")
    });
    let _ = reseed().success();
    let seen =
        || cluster.member_seen_by(0, 1).map(|member| (member["id"].clone(), member["reachable"].clone()));
    cluster.eventually("a member with the same name and a new id", seen, |seen| {
        seen.as_ref().is_some_and(|(id, reachable)| *id != before && *reachable == true)
    });
    // The promotion works only when the member has all data. It is not automatic after `member demote`.
    let promoted = || cluster.ctl(0, &["member", "promote", &name(1)]).code;
    cluster.eventually("the promotion", promoted, |code| *code == 0);
    cluster.wait_healthy();
}

#[test]
fn credentials_of_a_removed_host_are_rejected() {
    let mut cluster = Cluster::form(3, seed());
    let copies = tempfile::tempdir().expect("a directory");
    for file in ["admin.kubeconfig", "pki/ca.crt", "pki/node.crt", "pki/node.key"] {
        let to = copies.path().join(file.trim_start_matches("pki/"));
        fs::copy(cluster.nodes[2].data_dir().join(file), to).expect("copied");
    }
    let at = format!("https://{}:6443", cluster.hosts[0].ipv4);
    let as_admin = |cluster: &Cluster| {
        let mut command =
            cluster.hosts[1].namespace.command(&prerequisites::appliance().display().to_string());
        command.args(["ctl", "--server", &at, "--kubeconfig"]).arg(copies.path().join("admin.kubeconfig"));
        run(command.args(["token", "list"]), "")
    };
    let as_node = |cluster: &Cluster| {
        let mut command = cluster.hosts[1].namespace.command("curl");
        let resolved = format!("appliance:6443:{}", cluster.hosts[0].ipv4);
        command.args(["-sS", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}", "--resolve", &resolved]);
        command
            .current_dir(copies.path())
            .args(["--cacert", "ca.crt", "--cert", "node.crt", "--key", "node.key"]);
        let path = format!("/apis/projectcalico.org/v3/nodes/{}", name(2));
        run(command.arg(format!("https://appliance:6443{path}")), "").success()
    };
    let _ = cluster.nodes[2].logged("created the default object Node(h3)");
    let _ = as_admin(&cluster).success();
    assert_eq!(as_node(&cluster), "200");

    let output = cluster.ctl(0, &["member", "remove", &name(2), "--yes"]).success();
    assert!(output.contains("--stolen"), "{output}");
    assert!(as_admin(&cluster).failure().contains("unauthorized"));
    assert_eq!(as_node(&cluster), "401");
    cluster.nodes[2].kill();
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("delete its data");
    cluster.join(2, 1);
    cluster.wait_healthy();
    assert_eq!(as_node(&cluster), "401", "another host has the same name now");
    assert!(as_admin(&cluster).failure().contains("unauthorized"));
}

#[test]
fn node_that_does_not_start_is_reseeded_through_its_data_directory() {
    let mut cluster = Cluster::form(3, seed());
    let data_dir = cluster.nodes[2].data_dir();
    let before = cluster.member_seen_by(0, 2).expect("a member")["id"].clone();
    let reseed = |cluster: &Cluster| {
        let directory = data_dir.to_str().expect("printable");
        cluster.nodes[2].ctl(&["node", "reseed", "--yes", "--data-dir", directory])
    };
    assert!(reseed(&cluster).failure().contains("is in use by a running node"));

    // An unreadable store: the node cannot repair it and does not start.
    cluster.nodes[2].kill();
    let store = data_dir.join("store");
    fs::remove_dir_all(&store).expect("delete the store");
    fs::write(&store, "no directory").expect("write a file in its place");
    cluster.nodes[2].spawn();
    assert_eq!(cluster.nodes[2].wait().code(), Some(1), "{}", cluster.nodes[2].log());

    assert!(reseed(&cluster).success().contains("copies the data from the other members at its next start"));
    cluster.nodes[2].spawn();
    let id = || cluster.member_seen_by(0, 2).map(|member| (member["id"].clone(), member["role"].clone()));
    cluster.eventually("a voter with the same name and a new id", id, |seen| {
        seen.as_ref().is_some_and(|(id, role)| *id != before && *role == "voter")
    });
    cluster.wait_healthy();
}

#[test]
fn member_that_is_removed_answers_all_requests() {
    let cluster = Cluster::form(3, seed());
    let api = &cluster.apis()[2];
    let write = |writer: usize| {
        for number in 0.. {
            let set = sets::object(&format!("w{writer}-{number}"), None, 1, &[]);
            match api.ask("POST", SETS, Some(&set)) {
                Ok(answer) if answer.status == 503 => {
                    assert!(answer.body.to_string().contains("removed from its cluster"), "{answer:?}");
                    assert!(answer.retry_after.is_some(), "{answer:?}");
                    return;
                }
                // 504: the request was sent to the leader before the removal, so its outcome is unknown.
                Ok(answer) => assert!([201, 504].contains(&answer.status), "{answer:?}"),
                // The node is restarting.
                Err(_) => thread::sleep(Duration::from_millis(5)),
            }
        }
    };
    thread::scope(|scope| {
        let writers: Vec<_> = (0..8).map(|number| scope.spawn(move || write(number))).collect();
        let response = cluster.ctl(2, &["member", "remove", &name(2), "--yes"]).success();
        assert!(response.contains("Removed h3."), "{response}");
        writers.into_iter().for_each(|writer| writer.join().expect("a writer"));
    });
}
