//! A copied data directory: two processes run as the same member. The real host keeps its place or gets it back, and every
//! node names the copy.

use std::process::Command;

use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::run;
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use appliance_tests::replicas::{add_replicas, add_restricted};
use appliance_tests::rng::seed;

fn enforcing_cluster(size: usize) -> Cluster {
    Cluster::form_with(size, Options { seed: seed(), enforce: true, ..Options::default() })
}

/// Copies the data of a node to another host. Both nodes are stopped then.
fn copy_of(cluster: &mut Cluster, number: usize) -> (Node, Host) {
    let host = cluster.network.host(77);
    let copy = Node::prepare(&host, &name(number), &["--advertise-address", &host.ipv4.to_string()]);
    cluster.nodes[number].kill();
    let _ = run(Command::new("cp").arg("-a").args([cluster.nodes[number].data_dir(), copy.data_dir()]), "")
        .success();
    (copy, host)
}

fn write(cluster: &Cluster, at: usize, name: &str) {
    let set =
        format!("{{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {{name: {name}}}}}");
    cluster.eventually(
        "a write",
        || cluster.nodes[at].ctl_with(&["apply", "-f", "-"], &set),
        |apply| apply.code == 0,
    );
}

/// Kills a follower of the leader `h1`, so that the next process with its id receives a heartbeat before any entries.
///
/// Only a heartbeat tells a process that its log lacks acknowledged entries. If entries come first, an older copy simply catches up.
fn stop_and_pause_replication(cluster: &mut Cluster, follower: usize) {
    let seen = |cluster: &Cluster| cluster.member_seen_by(0, follower).unwrap_or_default();
    cluster.eventually("the acknowledgement of all entries", || seen(cluster), |member| member["lag"] == 0);
    cluster.nodes[follower].kill();

    // The leader sends one entry to a lost follower, and no further ones until the follower has answered a heartbeat.
    write(cluster, 0, "while-it-is-off");
    cluster.eventually("the loss of contact", || seen(cluster), |member| member["reachable"] == false);
}

/// Checks that all nodes name the copy, that the real node follows, and that nothing else is written.
fn check_real_host_wins(cluster: &Cluster, real: usize) {
    let alarm = format!("the host at 172.17.0.77 runs with a copy of the data directory of {}", name(real));
    for number in cluster.running() {
        let status = || cluster.ctl(number, &["cluster", "status"]).out;
        cluster.eventually("the alarm", status, |status| {
            status.contains(&alarm) && status.contains("under its own name")
        });
    }
    let address = format!("{}:2380", cluster.hosts[real].ipv4);
    cluster.eventually(
        "the real address",
        || cluster.member_seen_by(0, real).unwrap_or_default(),
        |member| member["peer"][0] == address,
    );
    write(cluster, 0, "later");
    let _ = cluster.nodes[real].object("globalnetworkset", "later");
    let revision = cluster.status(0).expect("a status")["revision"].as_u64();
    assert!(revision < Some(60), "{revision:?} revisions");
}

/// Starts a copy while the real node is off, and waits until `h1` has accepted it.
fn start_in_place_of(cluster: &Cluster, real: usize, copy: &mut Node) {
    copy.spawn();
    let seen = || cluster.member_seen_by(0, real).unwrap_or_default();
    cluster.eventually("the copy to follow", seen, |member| member["peer"][0] == "172.17.0.77:2380");
}

fn check_wait_succeeds(cluster: &Cluster) {
    let block = || cluster.ctl(0, &["block", "203.0.113.1", "--wait"]);
    let _ = cluster.eventually("--wait to succeed", block, |block| block.code == 0);
}

fn check_wait_fails_for(cluster: &Cluster, contested: usize) {
    let reason = format!("{} (two machines claim to be this host", name(contested));
    let block = || cluster.ctl(0, &["block", "203.0.113.2", "--wait", "--timeout", "1s"]);
    let _ =
        cluster.eventually("--wait to fail", block, |block| block.code == 1 && block.err.contains(&reason));
}

/// Checks that the real node becomes a voter with a new id, and that no problem remains.
fn check_real_host_replaces_copy(cluster: &mut Cluster, real: usize, copy: &Node) {
    let _ = cluster.nodes[real].logged("moved the old data of this member");
    let _ = copy.logged("the cluster has removed this host");
    cluster.wait_role(real, "voter");

    check_wait_succeeds(cluster);
    cluster.wait_same_history();
    let check = || cluster.ctl(0, &["cluster", "check"]).out;
    cluster.eventually("the end of the alarms", check, |problems| !problems.contains("copy"));
}

#[test]
fn voter_replaces_an_older_copy_after_a_power_failure_when_the_quorum_allows_it() {
    let mut cluster = enforcing_cluster(3);
    cluster.make_leader(0);
    let (mut copy, _host) = copy_of(&mut cluster, 2);
    cluster.nodes[2].spawn();
    write(&cluster, 2, "newer");
    cluster.nodes.iter_mut().for_each(Node::kill);

    cluster.nodes[0].spawn();
    start_in_place_of(&cluster, 2, &mut copy);
    write(&cluster, 0, "with-the-copy");
    cluster.nodes[2].spawn();

    // Usually a heartbeat tells the real host that it lacks acknowledged entries. If entries come first, it keeps its place.
    let has_caught_up = || cluster.ctl(2, &["get", "globalnetworkset", "with-the-copy", "--stale"]).code == 0;
    let check = || (has_caught_up(), cluster.ctl(0, &["cluster", "check"]).out);
    let (keeps_its_place, _) =
        cluster.eventually("advice that keeps the quorum", check, |(has_caught_up, problems)| {
            *has_caught_up
                || (problems.contains("the real h3 receives no policy")
                    && !problems.contains("appliance reset"))
        });
    if keeps_its_place {
        cluster.nodes[1].spawn();
        return check_real_host_wins(&cluster, 2);
    }
    check_wait_fails_for(&cluster, 2);

    cluster.nodes[1].spawn();
    check_real_host_replaces_copy(&mut cluster, 2, &copy);
}

#[test]
fn moved_disk_works_until_the_original_returns_and_two_voters_keep_their_quorum() {
    let mut cluster = enforcing_cluster(2);
    let (mut copy, _host) = copy_of(&mut cluster, 1);
    start_in_place_of(&cluster, 1, &mut copy);
    cluster.make_leader(0);
    check_wait_succeeds(&cluster);

    cluster.nodes[1].spawn();
    check_real_host_replaces_copy(&mut cluster, 1, &copy);
}

#[test]
fn damaged_copy_does_not_replace_a_running_restricted_host() {
    let mut cluster = enforcing_cluster(1);
    let real = add_restricted(&mut cluster);

    let (mut copy, _host) = copy_of(&mut cluster, real);
    cluster.nodes[real].spawn();
    check_wait_succeeds(&cluster);

    std::fs::remove_dir_all(copy.data_dir().join("wal")).expect("the copy has a log");
    copy.spawn();
    let _ = copy.logged("was first used on other hardware");
    check_real_host_wins(&cluster, real);
    check_wait_fails_for(&cluster, real);
}

#[test]
fn host_that_a_copy_has_replaced_is_reported_and_gets_its_place_back() {
    let mut cluster = enforcing_cluster(1);
    let real = add_replicas(&mut cluster, 1)[0];
    let _ = cluster.ctl(real, &["protect", "--yes", "--wait"]).success();

    let (mut copy, _host) = copy_of(&mut cluster, real);
    std::fs::remove_dir_all(copy.data_dir().join("wal")).expect("the copy has a log");
    start_in_place_of(&cluster, real, &mut copy);
    cluster.nodes[real].spawn();

    let alarm = "has taken its place as h2. To give the place back, run `appliance member remove h2`";
    for (number, command) in [(real, &["status"][..]), (0, &["cluster", "check"])] {
        cluster.eventually("the alarm", || cluster.ctl(number, command).out, |text| text.contains(alarm));
    }
    check_wait_fails_for(&cluster, real);

    let _ = cluster.ctl(0, &["member", "remove", "h2", "--yes"]).success();
    let check = || copy.ctl(&["cluster", "check"]).out;
    cluster.eventually("the removal of the copy", check, |text| text.contains("h2 was removed"));

    let address = format!("{}:6443", cluster.hosts[0].ipv4);
    let _ = cluster.ctl(real, &["join", &address, "--token", &cluster.token(0, &[])]).success();
    check_wait_succeeds(&cluster);
}

#[test]
fn copy_of_a_running_voter_is_rejected() {
    let mut cluster = Cluster::form(3, seed());
    let (mut copy, _host) = copy_of(&mut cluster, 2);
    cluster.nodes[2].spawn();
    cluster.wait_healthy();
    copy.spawn();
    check_real_host_wins(&cluster, 2);
    cluster.eventually(
        "the alarm of the copy",
        || copy.ctl(&["cluster", "status"]).out,
        |status| status.contains("this host runs with a copy"),
    );
    cluster.wait_same_history();
}

#[test]
fn older_copy_does_not_replace_a_voter_that_restarts() {
    let mut cluster = Cluster::form(3, seed());
    cluster.make_leader(0);
    let (mut copy, _host) = copy_of(&mut cluster, 2);
    cluster.nodes[2].spawn();
    write(&cluster, 2, "newer");
    stop_and_pause_replication(&mut cluster, 2);
    copy.spawn();
    let _ = copy.logged("was first used on other hardware");
    cluster.nodes[2].spawn();
    check_real_host_wins(&cluster, 2);
}

#[test]
fn replica_takes_its_place_back_from_a_copy() {
    let mut cluster = enforcing_cluster(3);
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment("APPLIANCE_REPLICA_ONLY", "true");
    cluster.begin_join(replica, 0);
    cluster.wait_healthy();
    let (mut copy, _host) = copy_of(&mut cluster, replica);
    copy.set_environment("APPLIANCE_REPLICA_ONLY", "true");
    start_in_place_of(&cluster, replica, &mut copy);
    cluster.nodes[replica].spawn();
    check_real_host_wins(&cluster, replica);
    check_wait_fails_for(&cluster, replica);
}
