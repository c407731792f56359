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
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 3) }, |load| {
        let leader = cluster.wait_leader(&[0, 1, 2]);
        for offset in [3_600, -3_600, TEN_YEARS, 7_200, -TEN_YEARS, -86_400, 0] {
            let offset_file: &PathBuf = rng.choose(&offset_files);
            set_clock_offset(offset_file, offset);
            load.wait_for_writes();
            // An election would begin at one of the next ticks.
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

#[test]
fn jump_of_the_leaders_clock_deletes_no_rule_block_or_token() {
    let mut cluster = Cluster::form(1, seed());
    let clock = cluster.nodes[0].adjustable_clock();
    let ctl = |cluster: &Cluster, line: &str| cluster.ctl(0, &line.split(' ').collect::<Vec<_>>()).success();
    let stored = |cluster: &Cluster| {
        ["get gnp", "get globalnetworksets", "token list -o json"].map(|line| ctl(cluster, line))
    };
    for line in [
        "deny 81/tcp --to all --for 12h",
        "block 192.0.2.1 --for 7d",
        "block 192.0.2.2 --by jail --for 1h",
        "token create",
    ] {
        ctl(&cluster, line);
    }
    let before = stored(&cluster);

    // The deletion of a short block shows that the leader has made a pass with the wrong clock. The second time, it starts with that.
    for restarts in [false, true] {
        ctl(&cluster, "block 198.51.100.1 --for 5s");
        set_clock_offset(&clock, 20 * 86_400);
        if restarts {
            cluster.restart(0);
        }
        let sets = || cluster.ctl(0, &["get", "globalnetworksets"]);
        let _ = cluster.eventually("the short block to be deleted", sets, |sets| {
            sets.code == 0 && !sets.out.contains("198")
        });
        set_clock_offset(&clock, 0);

        assert_eq!(stored(&cluster), before);
    }
}
