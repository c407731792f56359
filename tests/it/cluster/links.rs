//! Unreliable and slow links between members.

use std::thread;
use std::time::Duration;

use appliance_tests::chaos::{Plan, record};
use appliance_tests::cluster::{Cluster, port};
use appliance_tests::netem::Link;
use appliance_tests::rng::seed;

#[test]
fn unreliable_links_lose_no_acknowledged_write() {
    let seed = seed();
    let cluster = Cluster::form(3, seed);
    let recorded = record(&cluster.apis(), &Plan::of(seed, 3), |load| {
        for link in [
            Link { delay: Duration::from_millis(40), jitter: Duration::from_millis(40), ..Link::default() },
            Link { loss: 5, duplicate: 5, jitter: Duration::from_millis(5), ..Link::default() },
            Link { loss: 20, duplicate: 10, delay: Duration::from_millis(5), ..Link::default() },
            // Half of the packets are lost. There may be no stable leader, but all responses must be correct.
            Link { loss: 50, ..Link::default() },
        ] {
            cluster.links(link);
            load.at_full_speed(|| thread::sleep(Duration::from_secs(4)));
        }
        cluster.network.heal();
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
fn slow_reader_does_not_increase_the_memory_of_the_leader() {
    let seed = seed();
    let cluster = Cluster::form(3, seed);
    let leader = cluster.wait_leader(&[0, 1, 2]);
    let slow = cluster.others(&[leader])[0];
    let before = memory(&cluster, leader);
    let recorded = record(&cluster.apis(), &Plan::of(seed, 3), |load| {
        for other in cluster.others(&[slow]) {
            let narrow = Link { rate: Some(2_000), ..Link::default() };
            cluster.network.set(port(other), port(slow), narrow);
        }
        load.wait_for_requests(500);
        cluster.network.heal();
        cluster.wait_healthy();
    });
    recorded.assert_valid();
    let grown = memory(&cluster, leader).saturating_sub(before);
    assert!(grown < 96 * 1024, "the memory of the leader increased by {grown} KiB");
}

/// Resident memory of a node in KiB.
fn memory(cluster: &Cluster, number: usize) -> u64 {
    let pid = cluster.nodes[number].pid().expect("a running node");
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("read its status");
    let line = status.lines().find(|line| line.starts_with("VmRSS")).expect("its memory");
    line.split_whitespace().nth(1).and_then(|text| text.parse().ok()).expect("a number")
}
