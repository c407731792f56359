//! Partitions: a member without a majority returns no stale data and accepts no writes, the majority continues.

use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::api::Api;
use appliance_tests::chaos::{Plan, record};
use appliance_tests::cluster::Cluster;
use appliance_tests::rng::{Rng, seed};
use appliance_tests::sets::SETS;

/// Longer than an election, and longer than a leader keeps its role without a majority.
const PARTITION_TIME: Duration = Duration::from_millis(3_500);

#[test]
fn partitions_lose_no_write_and_return_no_stale_read() {
    let seed = seed();
    let cluster = Cluster::form_for_elections(3, seed);
    let mut rng = Rng::new(seed);
    // Every node has two clients, also a disconnected one.
    let recorded = record(&cluster.apis(), &Plan::of(seed, 3), |load| {
        for shape in 0..5 {
            let leader = cluster.wait_leader(&[0, 1, 2]);
            let followers = cluster.others(&[leader]);
            let one = *rng.choose(&followers);
            let other = cluster.others(&[leader, one])[0];
            load.wait_for_writes();
            match shape {
                0 => cluster.partition(&[leader], &followers),
                1 => cluster.cut_one_way(&[leader], &followers),
                2 => cluster.cut_one_way(&followers, &[leader]),
                3 => cluster.partition(&[one], &[leader, other]),
                // The two followers are disconnected from each other, but not from the leader.
                _ => cluster.partition(&[one], &[other]),
            }
            thread::sleep(PARTITION_TIME);
            load.wait_for_writes();
            cluster.network.heal();
        }
        cluster.wait_healthy();
    });
    recorded.assert_valid();
    let (_, lost) = cluster.network.counted();
    assert!(lost > 100, "only {lost} packets were lost, so there was no partition");
}

#[test]
fn old_leader_without_a_majority_serves_no_requests() {
    let seed = seed();
    let cluster = Cluster::form(3, seed);
    let old = cluster.wait_leader(&[0, 1, 2]);
    let rest = cluster.others(&[old]);
    cluster.partition(&[old], &rest);
    let new = cluster.wait_leader(&rest);
    let set = |name: &str| serde_json::json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": {"name": name}});
    let api = |number: usize| Api::new(cluster.nodes[number].socket());
    let answer = api(new).ask("POST", SETS, Some(&set("by-the-majority"))).expect("an answer");
    assert_eq!(answer.status, 201, "{answer:?}");
    let asked = Instant::now();
    let read = api(old).ask("GET", &format!("{SETS}/by-the-majority"), None).expect("an answer");
    assert_eq!(
        (read.status, read.retry_after.is_some()),
        (503, true),
        "{read:?} after {:?}",
        asked.elapsed()
    );
    let write = api(old).ask("POST", SETS, Some(&set("by-the-minority"))).expect("an answer");
    assert!(matches!(write.status, 503 | 504), "{write:?}");
    let local = api(old).ask("GET", &format!("{SETS}?resourceVersion=0"), None).expect("an answer");
    assert_eq!(local.status, 200, "local reads still work");
    cluster.network.heal();
    cluster.wait_healthy();
    for number in 0..3 {
        let read = api(number).ask("GET", &format!("{SETS}/by-the-majority"), None).expect("an answer");
        assert_eq!(read.status, 200, "node {number}: {read:?}");
    }
}

#[test]
fn paused_leader_returns_no_stale_read() {
    let seed = seed();
    let cluster = Cluster::form_for_elections(3, seed);
    let mut rng = Rng::new(seed);
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 3) }, |load| {
        for round in 0..4 {
            let leader = cluster.wait_leader(&[0, 1, 2]);
            let paused = if round == 2 { *rng.choose(&cluster.others(&[leader])) } else { leader };
            load.wait_for_writes();
            cluster.pause_process(paused);
            let _ = cluster.wait_leader(&cluster.others(&[paused]));
            load.wait_for_writes();
            // The node now reads the requests of its clients, and still has the role of the leader.
            cluster.resume(paused);
        }
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
fn five_nodes_in_a_ring_elect_a_leader() {
    let seed = seed();
    let cluster = Cluster::form_for_elections(5, seed);
    let recorded = record(&cluster.apis(), &Plan::of(seed, 5), |load| {
        // Each node is connected only to its two neighbours.
        for number in 0..5 {
            cluster.partition(&[number], &[(number + 2) % 5]);
        }
        thread::sleep(PARTITION_TIME);
        load.wait_for_writes();
        cluster.network.heal();
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}
