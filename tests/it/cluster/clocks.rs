//! Clock jumps. Only certificates and tokens use the wall clock; revisions and elections do not.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use appliance_tests::chaos::{Plan, record};
use appliance_tests::clocks::{TEN_YEARS, cluster_with_adjustable_clocks, set_clock_offset};
use appliance_tests::cluster::Cluster;
use appliance_tests::rng::{Rng, seed};

#[test]
fn clock_jumps_lose_nothing_and_cause_no_election() {
    let seed = seed();
    let directory = tempfile::tempdir().expect("a directory");
    let (mut cluster, offset_files) = cluster_with_adjustable_clocks(directory.path(), seed);
    let mut rng = Rng::new(seed);
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 3) }, || {
        let leader = cluster.wait_leader(&[0, 1, 2]);
        for offset in [3_600, -3_600, TEN_YEARS, 7_200, -TEN_YEARS, -86_400, 0] {
            let offset_file: &PathBuf = rng.choose(&offset_files);
            set_clock_offset(offset_file, offset);
            thread::sleep(Duration::from_millis(1_200));
        }
        assert_eq!(cluster.leader_according_to(&[0, 1, 2]), Some(leader), "a clock jump caused an election");
        // A restart with another clock. With an offset of years, certificates would be invalid.
        offset_files.iter().for_each(|offset_file| set_clock_offset(offset_file, 0));
        set_clock_offset(&offset_files[leader], -3_600);
        cluster.restart(leader);
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
fn host_with_a_wrong_clock_is_named_on_all_nodes() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut cluster, offset_files) = cluster_with_adjustable_clocks(directory.path(), seed());
    let wait_for = |cluster: &Cluster, number, words: &str| {
        cluster.eventually(
            words,
            || cluster.ctl(number, &["cluster", "status"]).out,
            |status| status.contains(words),
        );
    };
    set_clock_offset(&offset_files[2], -5 * TEN_YEARS);
    cluster.restart(2);
    cluster.wait_healthy();
    wait_for(&cluster, 0, "the clock of h3 is wrong: it shows 19");

    set_clock_offset(&offset_files[2], TEN_YEARS);
    cluster.restart(2);
    wait_for(&cluster, 0, "the clock of h3 is wrong, so it rejects");
    wait_for(&cluster, 2, "set the clock of h3");
    set_clock_offset(&offset_files[2], 0);
    cluster.wait_healthy();
}
