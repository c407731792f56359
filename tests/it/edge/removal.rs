//! The removal of many hosts, and of ephemeral ones.

use std::thread::sleep;
use std::time::Duration;

use appliance_tests::clocks::set_clock_offset;
use appliance_tests::cluster::Cluster;
use appliance_tests::eventually::eventually;
use appliance_tests::packets::Listeners;

use super::devices::{
    SERVICE, add_device, members, reaches, server, skip_days, token, wait_enforcing, wait_silent,
};
use super::network::ctl;

/// Longer than a pass of the leader, which would remove an expired host.
const PASS: Duration = Duration::from_secs(7);

/// The time for which a new leader removes no host.
const NEW_LEADER: Duration = Duration::from_secs(20);

fn run(cluster: &Cluster, line: &str) -> String {
    ctl(&cluster.nodes[0], line).success()
}

#[test]
fn removal_selects_hosts_by_label_and_silence_and_shows_them_first() {
    let mut cluster = server();
    let (shop, till) = (
        token(&cluster, "--restricted --label role=shop"),
        token(&cluster, "--restricted --label role=till"),
    );
    for token in [&shop, &shop, &till, &till] {
        add_device(&mut cluster, token);
    }
    run(&cluster, "protect --yes --now --ssh-port 22 --label role=shop");
    for device in [2, 3] {
        cluster.nodes[device].stop();
        wait_silent(&cluster, device);
    }

    assert!(run(&cluster, "member remove --silent-for 30d --yes").starts_with("No host matches"));
    let unconfirmed = ctl(&cluster.nodes[0], "member remove --label role=shop");
    assert!(
        unconfirmed.code == 1 && unconfirmed.out.contains("h2") && unconfirmed.out.contains("h3"),
        "{unconfirmed:?}"
    );
    assert!(
        !unconfirmed.out.contains("h1") && unconfirmed.err.contains("only by its name: h1"),
        "{unconfirmed:?}"
    );
    assert!(ctl(&cluster.nodes[0], "member remove h2 h9 --yes").failure().contains("h9"));
    assert_eq!(members(&cluster).len(), 5);

    skip_days(&cluster, 31);
    let silent_shops = || run(&cluster, "member remove --label role=shop --silent-for 30d --yes");
    let removed = eventually("a long silence", silent_shops, |printed| printed.contains("h3 is removed"));
    assert!(removed.contains("member remove h3 --purge"), "{removed}");
    assert_eq!(members(&cluster), ["h1", "h2", "h4", "h5"]);

    run(&cluster, "member remove h4 h5 --yes");
    assert_eq!(members(&cluster), ["h1", "h2"]);
    assert!(run(&cluster, "export").contains("protect h5"), "the protection stays without --purge");

    assert!(run(&cluster, "member remove h3 h5 --purge --yes").contains("removed earlier"));
    let rules = run(&cluster, "export");
    assert!(rules.contains("protect h4") && !rules.contains("h3") && !rules.contains("h5"), "{rules}");
}

#[test]
fn purged_hosts_stay_closed_and_the_rules_of_other_hosts_stay() {
    let mut cluster = server();
    let (restricted, trusted) = (
        token(&cluster, "--restricted --label role=shop --allow 8080/tcp"),
        token(&cluster, "--label role=db"),
    );
    let hosts = [&restricted, &trusted].map(|token| add_device(&mut cluster, token));
    cluster.wait_role(hosts[1], "voter");
    let _listeners = hosts.map(|host| Listeners::new(&cluster.hosts[host].namespace, &[SERVICE, 8080]));
    assert!(reaches(&cluster, 0, hosts[0], 8080), "the token has opened this port");

    run(&cluster, "protect --yes --now --ssh-port 22");
    for line in [
        "deny 25/tcp --from h2 --to h1",
        "allow 53/udp --to h2,h1",
        "allow 81/tcp --to h3",
        "allow 82/tcp --to h2 --for 1h",
    ] {
        run(&cluster, line);
    }
    assert!(ctl(&cluster.nodes[0], "member remove h1 --purge --yes").failure().contains("another member"));
    let settings = "{apiVersion: appliance/v1, kind: SafetySettings, metadata: {name: default}, spec: {requireTrial: true}}";
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], settings).success();

    let removed = run(&cluster, "member remove h2 h3 --purge --yes");
    assert!(removed.contains("OWN RULES") && !removed.contains("delete node"), "{removed}");

    let rules = run(&cluster, "export");
    let lines = Vec::from_iter(
        rules.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_lowercase())),
    );
    assert_eq!(lines.len(), 3, "{rules}");
    assert!(rules.contains("deny 25/tcp --from h2 --to h1") && rules.contains("53/udp"), "{rules}");
    assert!(!run(&cluster, "get globalnetworkpolicy -o yaml").contains("82/tcp"));

    for host in hosts {
        let _ = cluster.nodes[host].logged("the cluster has removed this host");
        assert!(!reaches(&cluster, 0, host, SERVICE));
        cluster.nodes[host].stop();
        cluster.nodes[host].spawn();
    }
    sleep(PASS);
    assert!(hosts.iter().all(|host| !reaches(&cluster, 0, *host, SERVICE)), "also after a restart");
}

#[test]
fn clock_jump_and_outages_do_not_count_as_silence() {
    let mut cluster = server();
    let clock = cluster.nodes[0].adjustable_clock();
    let token = token(&cluster, "--restricted --label role=shop --ephemeral 1d");
    let devices = [(); 2].map(|()| add_device(&mut cluster, &token));
    cluster.nodes[devices[0]].stop();
    wait_silent(&cluster, devices[0]);

    // The server is off for two days, by its own clock.
    cluster.nodes[0].stop();
    set_clock_offset(&clock, 2 * 86_400);
    cluster.nodes[0].run();
    sleep(NEW_LEADER + PASS);
    assert_eq!(members(&cluster).len(), 3);
    set_clock_offset(&clock, 0);

    // All devices are silent, as if the uplink of the server were down.
    cluster.nodes[devices[1]].stop();
    let states = |cluster: &Cluster| run(cluster, "member remove --label role=shop --dry-run");
    eventually("both to be silent", || states(&cluster), |printed| !printed.contains("connected"));
    skip_days(&cluster, 2);
    sleep(PASS);
    assert_eq!(members(&cluster).len(), 3);

    cluster.nodes[devices[1]].spawn();
    wait_enforcing(&cluster, devices[1]);
    wait_silent(&cluster, devices[0]);
    eventually("the return to be recorded", || states(&cluster), |printed| printed.contains("connected"));
    skip_days(&cluster, 4);
    cluster.eventually("the removal", || members(&cluster), |members| *members == ["h1", "h3"]);
}

#[test]
fn ephemeral_host_votes_only_if_it_is_promoted_and_then_never_expires() {
    let mut cluster = server();
    let (lasting, ephemeral) = (token(&cluster, ""), token(&cluster, "--ephemeral 1d"));
    let voter = add_device(&mut cluster, &lasting);
    cluster.wait_role(voter, "voter");
    let hosts = [(); 2].map(|()| add_device(&mut cluster, &ephemeral));
    assert!(hosts.iter().all(|host| cluster.member_seen_by(0, *host).unwrap()["role"] == "replica"));

    run(&cluster, "member promote h3");
    for host in hosts {
        cluster.nodes[host].stop();
        wait_silent(&cluster, host);
    }
    skip_days(&cluster, 2);

    cluster.eventually("the replica to expire", || members(&cluster), |members| members.len() < 4);
    assert_eq!(members(&cluster), ["h1", "h2", "h3"]);

    let history = cluster.nodes[0].view("history").success();
    assert!(history.contains("(h4), with its protection") && !history.contains("unprotect"), "{history}");
}
