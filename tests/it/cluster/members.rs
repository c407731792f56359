//! Membership changes while clients write, and snapshots for members that lag behind.

use std::thread;
use std::time::Duration;

use appliance_tests::chaos::{Plan, record};
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::log_lines::SNAPSHOT_RECEIVED;
use appliance_tests::rng::seed;

#[test]
fn membership_changes_under_load_lose_nothing() {
    let seed = seed();
    let mut cluster = Cluster::form(3, seed);
    let recorded = record(&cluster.apis(), &Plan { retries: true, ..Plan::of(seed, 3) }, |load| {
        let (fourth, fifth) = (cluster.add_host(), cluster.add_host());
        // Through different members, of which at most one is the leader.
        cluster.join(fourth, 1);
        load.wait_for_writes();
        cluster.join(fifth, 2);
        load.wait_for_writes();
        let _ = cluster.ctl(0, &["member", "demote", &name(fourth)]).success();
        cluster.wait_role(fourth, "learner");
        load.wait_for_writes();
        let _ = cluster.ctl(1, &["member", "promote", &name(fourth)]).success();
        cluster.wait_role(fourth, "voter");
        let leader = cluster.wait_leader(&cluster.running());
        load.wait_for_writes();
        let _ = cluster.ctl(2, &["leader", "transfer", &name((leader + 1) % 3)]).success();
        cluster.eventually(
            "leadership to move",
            || cluster.leader_according_to(&[0, 1, 2]),
            |now| *now == Some((leader + 1) % 3),
        );
        load.wait_for_writes();
        let _ = cluster.ctl(0, &["member", "remove", &name(fifth), "--yes"]).success();
        cluster.nodes[fifth].kill();
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

#[test]
fn removed_leader_is_replaced_by_a_new_member_during_restarts() {
    let seed = seed();
    let mut cluster = Cluster::form(3, seed);
    // Clients do not use the removed node, because it refuses their requests.
    let leader = cluster.wait_leader(&[0, 1, 2]);
    let stay = cluster.others(&[leader]);
    let plan = Plan {
        clients: vec![stay.clone(); 6],
        watchers: vec![stay.clone(); 2],
        retries: true,
        ..Plan::of(seed, 3)
    };
    let apis = cluster.apis();
    // The final check reads from every node of the list, so the removed one is replaced.
    let apis: Vec<_> =
        (0..3).map(|number| apis[if number == leader { stay[0] } else { number }].clone()).collect();
    let recorded = record(&apis, &plan, |load| {
        let _ = cluster.ctl(stay[0], &["member", "remove", &name(leader), "--yes"]).success();
        let _ = cluster.wait_leader(&stay);
        cluster.nodes[leader].kill();
        load.wait_for_writes();
        let new = cluster.add_host();
        cluster.begin_join(new, stay[0]);
        // The member that accepts the join is restarted during the join.
        thread::sleep(Duration::from_millis(300));
        cluster.restart(stay[0]);
        cluster.wait_role(new, "voter");
        load.wait_for_writes();
        cluster.restart(stay[1]);
        cluster.wait_healthy();
    });
    recorded.assert_valid();
}

/// Waits until these nodes have compacted their logs beyond entry `last`, so that a member with this last entry needs a
/// snapshot.
fn wait_compacted(cluster: &Cluster, nodes: &[usize], last: f64) {
    for number in nodes {
        let first = || cluster.metric(*number, "raft_log_first_index");
        let _ = cluster.eventually("the log to be compacted", first, |first| {
            first.is_some_and(|first| first > last + 1.0)
        });
    }
}

#[test]
fn member_behind_a_compacted_log_receives_a_snapshot() {
    let seed = seed();
    // Checkpoints are frequent and few entries are kept, so that the log is compacted soon.
    let arguments = ["--checkpoint-entries", "100", "--retained-entries", "20"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::form_with(3, Options { seed, arguments, ..Options::default() });
    let plan = Plan::of(seed, 3);
    let mut left_behind = 0;
    let recorded = record(&cluster.apis(), &plan, |load| {
        let leader = cluster.wait_leader(&[0, 1, 2]);
        let away = cluster.others(&[leader])[0];
        let rest = cluster.others(&[away]);
        left_behind = away;
        cluster.partition(&[away], &rest);
        // The member is disconnected, so it receives no further entries.
        let last = cluster.metric(away, "raft_log_last_index").expect("its last entry");
        let before = cluster.nodes[away].log().matches(SNAPSHOT_RECEIVED).count();
        load.at_full_speed(|| wait_compacted(&cluster, &rest, last));
        cluster.network.heal();
        thread::sleep(Duration::from_millis(150));
        // Interrupts the transfer.
        cluster.partition(&[away], &rest);
        thread::sleep(Duration::from_millis(1_500));
        cluster.network.heal();
        let came = || cluster.nodes[away].log().matches(SNAPSHOT_RECEIVED).count();
        let _ = cluster.eventually("a snapshot to be received", came, |count| *count > before);
        cluster.wait_healthy();
    });
    recorded.assert_valid();
    cluster.wait_same_history();

    // No member has a complete log, so a new member needs a snapshot too.
    let new = cluster.add_host();
    cluster.join(new, left_behind);
    assert!(cluster.nodes[new].log().contains(SNAPSHOT_RECEIVED), "the new member received no snapshot");
    cluster.wait_healthy();
    cluster.wait_same_history();
}
