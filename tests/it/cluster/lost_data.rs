//! A data directory that is deleted, moved or replaced under a running node. The tests run the commands that the alarm prints.

use std::net::IpAddr;

use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packets::{self, Listeners};
use appliance_tests::prerequisites::appliance;
use appliance_tests::replicas::add_replicas;
use appliance_tests::rng::seed;

/// Runs a script on a host, beside its data directory `$DATA`.
fn shell(cluster: &Cluster, number: usize, script: &str) -> CommandOutput {
    let node = &cluster.nodes[number];
    let mut shell = cluster.hosts[number].namespace.command("sh");
    shell.current_dir(node.data_dir().parent().expect("a parent"));
    shell.env("DATA", node.data_dir()).env("APPLIANCE_SOCKET", node.socket());
    run(shell.args(["-ec", &format!("appliance() {{ \"$0\" \"$@\"; }}; {script}")]).arg(appliance()), "")
}

/// Waits until a member shows the alarm about a host, and returns the commands in it.
fn advice<const N: usize>(cluster: &Cluster, observer: usize, host: usize) -> [String; N] {
    let subject = format!("the data directory of {} has lost", name(host));
    let check = || cluster.ctl(observer, &["cluster", "check"]).out;
    let problems = eventually("the alarm", check, |problems| problems.contains(&subject));

    let alarm = problems.lines().find(|line| line.contains(&subject)).expect("the alarm");
    let commands: Vec<String> = alarm.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    commands.try_into().expect("the number of commands")
}

fn protected_cluster(size: usize) -> Cluster {
    let cluster = Cluster::form_with(size, Options { seed: seed(), enforce: true, ..Options::default() });
    for number in 0..size {
        let _ = cluster.ctl(number, &["protect", "--yes", "--wait"]).success();
    }
    cluster
}

#[track_caller]
fn assert_write_is_refused(cluster: &Cluster, number: usize) {
    let error = cluster.ctl(number, &["deny", "8123/tcp"]).failure();
    assert!(error.contains("a change would be lost"), "{error}");
}

fn assert_stays_closed(mut cluster: Cluster, steps: impl FnOnce(&mut Cluster)) {
    let outsider = cluster.network.host(99);
    let _listeners = Listeners::new(&cluster.hosts[0].namespace, &[CLOSED]);
    let host = IpAddr::V4(cluster.hosts[0].ipv4);

    assert_closed_during(&outsider, &[host], || steps(&mut cluster));

    let _ = cluster.ctl(0, &["allow", &format!("{CLOSED}/udp"), "--wait"]).success();
    assert!(packets::udp(&outsider.namespace, host, CLOSED), "the host follows changes again");
}

#[test]
fn single_host_refuses_writes_and_is_rescued() {
    let accidents = [
        // The node can write its ruleset while `rm` runs.
        "rm -r $DATA || rm -r $DATA",
        // It also writes `peers.json` whenever an address changes.
        "rm -r $DATA/* || rm -r $DATA/*; touch $DATA/peers.json",
        "rm -r $DATA/store",
        "rm -r $DATA/wal",
        "mv $DATA old; mkdir -p $DATA; cp -a old/. $DATA",
    ];
    assert_stays_closed(protected_cluster(1), |cluster| {
        for (round, accident) in accidents.into_iter().enumerate() {
            let _ = cluster.ctl(0, &["deny", &format!("900{round}/tcp"), "--wait"]).success();
            let rules = cluster.ctl(0, &["export"]).success();

            let _ = shell(cluster, 0, accident).success();
            assert_write_is_refused(cluster, 0);
            let [save, restore] = advice(cluster, 0, 0);
            assert!(cluster.ctl(0, &["status"]).out.contains(&save), "{accident}");
            assert_eq!(cluster.metric(0, "data_directory_lost"), Some(1.0));

            let _ = shell(cluster, 0, &save).success();
            cluster.nodes[0].stop();
            let _ = shell(cluster, 0, &format!("{restore}; rm rescue.snapshot")).success();
            cluster.nodes[0].run();
            cluster.wait_healthy();
            assert_eq!(cluster.ctl(0, &["export"]).success(), rules, "{accident}");
        }
    });
}

#[test]
fn leader_of_three_steps_down_follows_and_joins_again() {
    assert_stays_closed(protected_cluster(3), |cluster| {
        cluster.make_leader(0);
        let _ = shell(cluster, 0, "rm -r $DATA/wal").success();

        let [save, remove, reset] = advice(cluster, 1, 0);
        let leader = || cluster.leader_according_to(&[0, 1, 2]);
        cluster.eventually("another leader", leader, |leader| matches!(leader, Some(1 | 2)));
        let _ = cluster.ctl(0, &["deny", "8123/tcp", "--wait"]).success();
        let refusal = cluster.ctl(1, &["member", "demote", "h3"]).failure();
        assert!(refusal.contains("quorum"), "{refusal}");

        let _ = shell(cluster, 0, &save).success();
        cluster.nodes[0].stop();
        let _ = shell(cluster, 1, &format!("{remove} --yes")).success();
        let _ = shell(cluster, 0, &format!("{reset} --yes")).success();
        cluster.join(0, 1);
        assert!(cluster.ctl(0, &["export"]).success().contains("8123"));
    });
}

#[test]
fn leader_of_two_refuses_writes_and_the_other_voter_recovers() {
    assert_stays_closed(protected_cluster(2), |cluster| {
        cluster.make_leader(0);
        let id = cluster.status(1).expect("a status")["cluster"].clone();
        let _ = shell(cluster, 0, "rm -r $DATA/store").success();
        assert_write_is_refused(cluster, 1);
        assert_write_is_refused(cluster, 0);

        let [save, recover, reset] = advice(cluster, 1, 0);
        let _ = shell(cluster, 0, &save).success();
        cluster.nodes[0].stop();
        let recover = || shell(cluster, 1, &format!("{recover} --yes --cluster {id}"));
        let _ = eventually("h2 to miss h1 and to recover", recover, |output| output.code == 0);
        let _ = shell(cluster, 0, &format!("{reset} --yes")).success();
        cluster.join(0, 1);
    });
}

#[test]
fn follower_counts_for_no_write_until_its_directory_returns() {
    let cluster = Cluster::form(2, seed());
    cluster.make_leader(0);

    let _ = shell(&cluster, 1, "mv $DATA moved").success();
    let _ = cluster.ctl(0, &["deny", "8123/tcp"]).failure();
    assert!(!cluster.ctl(0, &["export"]).success().contains("8123"));
    let _: [String; 3] = advice(&cluster, 0, 1);

    let _ = shell(&cluster, 1, "mv -T moved $DATA").success();
    eventually_true("the end of the alarm", || cluster.metric(1, "data_directory_lost") == Some(0.0));
    let _ = cluster.ctl(0, &["deny", "8124/tcp"]).success();
}

#[test]
fn replica_follows_without_its_data_and_joins_again() {
    let mut cluster = protected_cluster(1);
    let replica = add_replicas(&mut cluster, 1)[0];
    let _ = shell(&cluster, replica, "rm -r $DATA || rm -r $DATA").success();

    let [remove, reset] = advice(&cluster, 0, replica);
    let _ = cluster.ctl(replica, &["block", "203.0.113.1", "--wait"]).success();

    cluster.nodes[replica].stop();
    let _ = shell(&cluster, 0, &format!("{remove} --yes")).success();
    let _ = shell(&cluster, replica, &format!("{reset} --yes")).success();
    cluster.begin_join(replica, 0);
    cluster.wait_healthy();
    let _ = cluster.ctl(replica, &["block", "203.0.113.2", "--wait"]).success();
}

#[test]
fn deleted_identity_and_keys_are_written_again() {
    let mut cluster = protected_cluster(1);
    let replica = add_replicas(&mut cluster, 1)[0];
    let accident = "rm -r $DATA/identity.json; mv $DATA/pki old-keys";

    // The voter repairs the files while it runs, and the replica at the latest when it stops.
    let _ = shell(&cluster, 0, accident).success();
    let _ = cluster.nodes[0].logged("has written them again");
    let _ = shell(&cluster, 0, "diff -r old-keys $DATA/pki").success();
    cluster.nodes[0].kill();
    let _ = shell(&cluster, replica, accident).success();
    cluster.nodes[replica].stop();

    cluster.nodes[0].run();
    cluster.nodes[replica].run();
    cluster.wait_healthy();
    let _ = cluster.ctl(replica, &["block", "203.0.113.1", "--wait"]).success();
}
