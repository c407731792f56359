//! A cluster of 30 hosts during failures: a partition, a killed leader, a replica with diverged data, and a full disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use appliance_tests::api::Api;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::log_lines::STOPPED;
use appliance_tests::replicas::{GROUP, REPLICA_ONLY, wait_group, with_role, write};
use appliance_tests::rng::seed;
use appliance_tests::sets::{self, SETS};
use appliance_tests::stop_on_drop::StopOnDrop;
use appliance_tests::tmpfs::Tmpfs;
use serde_json::json;

/// All hosts.
const HOSTS: usize = 30;

/// Two of them are a minority.
const VOTERS: usize = 5;

/// The replica that applies one write differently.
const DIVERGED: usize = 28;

/// The replica whose disk becomes full.
const FULL: usize = 29;

/// The size of its disk in megabytes.
const DISK_MEGABYTES: u32 = 48;

/// Starts all hosts. Returns the cluster and the small disk.
fn form() -> (Cluster, Tmpfs) {
    let mut cluster = Cluster::prepare(HOSTS, Options { seed: seed(), ..Options::default() });
    let disk = Tmpfs::mount(cluster.nodes[FULL].data_dir(), DISK_MEGABYTES);
    cluster.nodes[DIVERGED].set_environment("APPLIANCE_FAULT", "diverged");
    for number in [DIVERGED, FULL] {
        cluster.nodes[number].set_environment(REPLICA_ONLY, "true");
    }
    cluster.nodes[0].run();
    let token = cluster.token(0, &[]);
    for number in 1..HOSTS {
        cluster.begin_join_with(number, 0, &token);
    }
    wait_group(&cluster, GROUP);
    let voters = || with_role(&cluster, "voter").len();
    let _ = cluster.eventually("all voters", voters, |voters| *voters == VOTERS);
    (cluster, disk)
}

/// Writes a set through one host, and waits until all running hosts return it.
fn check_works(cluster: &Cluster, at: usize, set: &str) {
    let api = |number: usize| Api::new(cluster.nodes[number].socket());
    let object = sets::object(set, None, 0, &[]);
    let create = || api(at).ask("POST", SETS, Some(&object)).map(|answer| answer.status).ok();
    let _ = cluster.eventually("a write", create, |status| matches!(status, Some(201 | 409)));
    let missing = || {
        let has_set = |number: &usize| {
            let answer = api(*number).ask("GET", &format!("{SETS}/{set}"), None);
            answer.is_ok_and(|answer| answer.status == 200)
        };
        cluster.running().into_iter().filter(|number| !has_set(number)).collect::<Vec<_>>()
    };
    let _ = cluster.eventually("all hosts to return the set", missing, Vec::is_empty);
}

/// Separates the leader, another voter and a third of the replicas from all other hosts.
fn separate_minority(cluster: &Cluster) {
    let leader = cluster.wait_leader(&cluster.running());
    let voter = with_role(cluster, "voter").into_iter().find(|number| *number != leader).expect("a follower");
    let replicas = with_role(cluster, "replica");
    let separated = &replicas[..replicas.len() / 3];
    let minority = [&[leader, voter], separated].concat();
    let majority = cluster.others(&minority);
    cluster.partition(&minority, &majority);
    let voters: Vec<usize> =
        with_role(cluster, "voter").into_iter().filter(|number| majority.contains(number)).collect();
    let new_leader = cluster.wait_leader(&voters);
    write(cluster, new_leader, "during-the-partition");
    let path = format!("{SETS}/during-the-partition");
    let answer = Api::new(cluster.nodes[separated[0]].socket()).ask("GET", &path, None).expect("an answer");
    assert_eq!(answer.status, 503, "a separated replica cannot read: {answer:?}");
    cluster.network.heal();
    check_works(cluster, separated[0], "after-the-partition");
}

fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.wait_leader(&cluster.running());
    cluster.nodes[leader].kill();
    let replica = with_role(cluster, "replica")[0];
    check_works(cluster, replica, "after-the-loss-of-the-leader");
    cluster.nodes[leader].spawn();
    check_works(cluster, leader, "after-its-return");
}

/// Triggers the fault of one replica, and waits until it has a new copy of the data.
fn diverge(cluster: &Cluster) {
    let member = || cluster.member_seen_by(0, DIVERGED);
    let old_id = cluster.eventually("the replica", member, Option::is_some).expect("a member")["id"].clone();
    let set = json!({
        "apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet",
        "metadata": {"name": "diverge-me", "annotations": {"value": "agreed"}}, "spec": {}
    });
    let created = Api::new(cluster.nodes[0].socket()).ask("POST", SETS, Some(&set)).expect("an answer");
    assert_eq!(created.status, 201, "{created:?}");
    let stopped = || cluster.nodes[DIVERGED].log().contains(STOPPED);
    let _ = cluster.eventually("the replica to notice the difference", stopped, |stopped| *stopped);
    let _ = cluster.eventually("a replica with the same name and a new id", member, |member| {
        member.as_ref().is_some_and(|member| member["id"] != old_id && member["role"] == "replica")
    });
    check_works(cluster, DIVERGED, "after-the-difference");
}

/// Fills the disk of one replica while a client writes, and frees the space after the replica has stopped.
fn fill_disk(cluster: &mut Cluster, disk: &Tmpfs) {
    let filler = disk.fill();
    let (api, stop) = (Api::new(cluster.nodes[0].socket()), AtomicBool::new(false));
    let status = thread::scope(|scope| {
        scope.spawn(|| {
            let nets: Vec<String> =
                (0..2_000).map(|net| format!("10.{}.{}.0/24", net / 256, net % 256)).collect();
            for number in 0.. {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let object = sets::object(&format!("large-{number}"), None, number, &nets);
                // On a busy machine, an election can refuse some of these writes.
                let _ = api.ask("POST", SETS, Some(&object));
            }
        });
        let _stop_writer = StopOnDrop(&stop);
        cluster.nodes[FULL].wait()
    });
    let log = cluster.nodes[FULL].log();
    assert!(status.code() == Some(1) && log.to_lowercase().contains("no space left"), "{status}: {log}");
    std::fs::remove_file(filler).expect("free the space");
    cluster.nodes[FULL].spawn();
    check_works(cluster, FULL, "after-the-full-disk");
}

#[test]
#[ignore = "long: make test-all runs it"]
fn large_cluster_works_after_each_failure() {
    let (mut cluster, disk) = form();
    separate_minority(&cluster);
    kill_leader(&mut cluster);
    diverge(&cluster);
    fill_disk(&mut cluster, &disk);
    cluster.wait_same_history();
}
