//! Killed nodes, one or all at the same time: no acknowledged write is lost, and no watch skips or repeats an event.

use std::thread;
use std::time::Duration;

use appliance_tests::chaos::{Plan, record};
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::rng::{Rng, seed};

/// The log line of raft on the member that a stopping leader has chosen as its successor.
const TRANSFER_RECEIVED: &str = "received MsgTimeoutNow from";

#[test]
fn repeated_kills_lose_no_acknowledged_write() {
    let seed = seed();
    let mut cluster = Cluster::form_for_elections(3, seed);
    let mut rng = Rng::new(seed);
    let plan = Plan { retries: true, ..Plan::of(seed, 3) };
    let recorded = record(&cluster.apis(), &plan, |load| {
        for round in 0..6 {
            let leader = cluster.wait_leader(&[0, 1, 2]);
            load.wait_for_writes();
            match round % 3 {
                0 => cluster.restart(leader),
                1 => {
                    let followers = cluster.others(&[leader]);
                    cluster.restart(*rng.choose(&followers));
                }
                _ => {
                    (0..3).for_each(|number| cluster.nodes[number].kill());
                    // The order of the starts is random.
                    let first = usize::try_from(rng.below(3)).expect("small");
                    (0..3).for_each(|step| cluster.nodes[(first + step) % 3].spawn());
                }
            }
        }
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
#[ignore = "long: make test-all runs it"]
fn five_nodes_tolerate_two_failures() {
    let seed = seed();
    let mut cluster = Cluster::form_for_elections(5, seed);
    let mut rng = Rng::new(seed);
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 5) }, |load| {
        for _ in 0..3 {
            let leader = cluster.wait_leader(&cluster.running());
            let other = *rng.choose(&cluster.others(&[leader]));
            for killed in [leader, other] {
                cluster.nodes[killed].kill();
            }
            // The remaining three elect a leader and serve requests.
            let _ = cluster.wait_leader(&cluster.running());
            load.wait_for_writes();
            for killed in [leader, other] {
                cluster.nodes[killed].spawn();
            }
            load.wait_for_writes();
        }
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
fn nodes_killed_during_their_start_recover() {
    let seed = seed();
    let mut cluster = Cluster::form_for_elections(3, seed);
    let mut rng = Rng::new(seed);
    let recorded = record(&cluster.apis(), &Plan::of(seed, 3), |load| {
        for _ in 0..2 {
            load.wait_for_writes();
            let killed = cluster.wait_leader(&[0, 1, 2]);
            for _ in 0..4 {
                cluster.restart(killed);
                thread::sleep(Duration::from_millis(rng.below(200)));
            }
            cluster.restart(killed);
            cluster.wait_healthy();
        }
    });
    recorded.assert_valid();
}

#[test]
fn rolling_restart_transfers_leadership_and_loses_nothing() {
    let seed = seed();
    let arguments = ["--log-level", "info,raft=debug"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::form_with(3, Options { seed, arguments, ..Options::default() });
    let transfers_received = |cluster: &Cluster| -> usize {
        cluster.nodes.iter().map(|node| node.log().matches(TRANSFER_RECEIVED).count()).sum()
    };
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 3) }, |load| {
        for number in 0..3 {
            // Each node becomes the leader before it stops.
            cluster.make_leader(number);
            load.wait_for_writes();
            let before = transfers_received(&cluster);
            // `stop` checks the exit code.
            cluster.nodes[number].stop();
            let _ = cluster.wait_leader(&cluster.others(&[number]));
            assert!(
                transfers_received(&cluster) > before,
                "{} did not transfer its leadership",
                name(number)
            );
            cluster.nodes[number].spawn();
            cluster.wait_healthy();
        }
    });
    recorded.assert_valid();
}
