//! Random failures: kills, pauses, partitions, one-way cuts and unreliable links, while logs are compacted and
//! snapshots sent. `APPLIANCE_CHAOS_SECONDS` sets the duration.

use std::thread;
use std::time::Duration;

use appliance_tests::chaos::{Plan, record};
use appliance_tests::cluster::{Cluster, Options, port};
use appliance_tests::netem::Link;
use appliance_tests::rng::{Rng, seed};

/// The default duration.
const SECONDS: u64 = 12;

fn duration() -> Duration {
    let given = std::env::var("APPLIANCE_CHAOS_SECONDS").ok().and_then(|text| text.parse().ok());
    Duration::from_secs(given.unwrap_or(SECONDS))
}

/// Injects one random failure and describes it.
fn inject_failure(cluster: &mut Cluster, rng: &mut Rng) -> String {
    let one = usize::try_from(rng.below(cluster.nodes.len() as u64)).expect("small");
    let others = cluster.others(&[one]);
    let other = *rng.choose(&others);
    match rng.below(8) {
        0 | 1 => {
            cluster.restart(one);
            format!("killed {one}")
        }
        2 => {
            cluster.pause_process(one);
            thread::sleep(Duration::from_millis(rng.below(2_500)));
            cluster.resume(one);
            format!("paused {one}")
        }
        3 => {
            cluster.partition(&[one], &others);
            format!("cut off {one}")
        }
        4 => {
            cluster.cut_one_way(&[one], &[other]);
            format!("cut {one} to {other}")
        }
        5 => {
            let delay = Duration::from_millis(rng.below(60));
            let link = Link { delay, jitter: delay, loss: 5, duplicate: 5, ..Link::default() };
            cluster.network.set_both(port(one), port(other), link);
            format!("made the link between {one} and {other} unreliable")
        }
        6 => {
            (0..cluster.nodes.len()).for_each(|number| cluster.restart(number));
            "killed all".to_owned()
        }
        _ => {
            cluster.network.heal();
            "healed the network".to_owned()
        }
    }
}

fn run(nodes: usize) {
    let seed = seed();
    let arguments = vec!["--checkpoint-entries".to_owned(), "150".to_owned()];
    let mut cluster =
        Cluster::form_with(nodes, Options { seed, arguments, default_timers: true, ..Options::default() });
    let mut rng = Rng::new(seed);
    let plan = Plan { retries: seed.is_multiple_of(2), ..Plan::of(seed, nodes) };
    let recorded = record(&cluster.apis(), &plan, |load| {
        // A failure lasts for about a second. Their number is fixed, so that a slow machine gets the same ones.
        for _ in 0..duration().as_secs() {
            // The cluster may have no quorum, so this cannot wait for writes.
            load.at_full_speed(|| thread::sleep(Duration::from_millis(100)));
            eprintln!("{}", inject_failure(&mut cluster, &mut rng));
            thread::sleep(Duration::from_millis(rng.below(1_500)));
        }
        cluster.network.heal();
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
fn three_nodes_survive_random_failures() {
    run(3);
}

#[test]
#[ignore = "long: make test-all runs it"]
fn five_nodes_survive_random_failures() {
    run(5);
}
