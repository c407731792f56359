//! A replica enforces timed bans at once, but writes them to its disk later.

use std::fs;

use appliance_tests::cluster::Cluster;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, Listeners};

use super::devices::{SERVICE, add_device, server, token, wait_enforcing};
use super::network::ctl;

const DEVICE: usize = 1;

fn with_device() -> (Cluster, Host, Listeners) {
    let mut cluster = server();
    let token = token(&cluster, &format!("--restricted --allow {SERVICE}/tcp"));
    add_device(&mut cluster, &token);

    let listeners = Listeners::new(&cluster.hosts[DEVICE].namespace, &[SERVICE]);
    let client = cluster.network.host(200);
    (cluster, client, listeners)
}

fn run(cluster: &Cluster, line: &str) {
    let _ = ctl(&cluster.nodes[0], &format!("{line} --wait")).success();
}

fn is_banned(cluster: &Cluster, client: &Host) -> bool {
    !packets::tcp(&client.namespace, cluster.hosts[DEVICE].ipv4.into(), SERVICE)
}

fn saved_ruleset(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.nodes[DEVICE].data_dir().join("dataplane/ruleset.nft")).unwrap_or_default()
}

/// Whether a file of the Raft log has this text.
fn is_logged(cluster: &Cluster, text: &str) -> bool {
    let files = fs::read_dir(cluster.nodes[DEVICE].data_dir().join("wal")).unwrap();
    let mut contents = files.map(|file| fs::read(file.unwrap().path()).unwrap());

    contents.any(|content| content.windows(text.len()).any(|window| window == text.as_bytes()))
}

#[test]
fn timed_ban_is_enforced_at_once_and_written_with_the_next_rule_or_at_the_stop() {
    let (mut cluster, client, _listeners) = with_device();
    let address = client.ipv4.to_string();

    // The first ban after any other change is written at once, and a new member makes some changes by itself.
    let mut numbers = 0..;
    eventually_true("a ban that is not written", || {
        let banned = format!("198.51.100.{}", numbers.next().unwrap());
        run(&cluster, &format!("block {banned} --by test --for 1h"));
        !is_logged(&cluster, &format!("block-{banned}."))
    });
    run(&cluster, &format!("block {address} --by test --for 1h"));
    assert!(is_banned(&cluster, &client));

    run(&cluster, "block 192.0.2.2 --by test");
    assert!(is_logged(&cluster, &format!("block-{address}.")) && is_logged(&cluster, "block-192.0.2.2."));
    eventually("the ruleset to be saved", || saved_ruleset(&cluster), |saved| saved.contains(&address));

    run(&cluster, "block 192.0.2.3 --by test --for 1h");
    run(&cluster, "block 192.0.2.4 --by test --for 1h");
    cluster.nodes[DEVICE].stop();
    assert!(is_logged(&cluster, "block-192.0.2.4.") && saved_ruleset(&cluster).contains("192.0.2.4"));
}

#[test]
fn device_fetches_its_bans_again_after_a_crash_and_stays_the_same_member() {
    let (mut cluster, client, _listeners) = with_device();
    let member = cluster.member_seen_by(0, DEVICE).unwrap()["id"].clone();

    // So many bans make the store write some of them before the log does.
    for number in 1..=80 {
        let _ = ctl(&cluster.nodes[0], &format!("block 192.0.2.{number} --by test --for 1h")).success();
    }
    run(&cluster, &format!("block {} --by test --for 1h", client.ipv4));
    cluster.nodes[DEVICE].kill();
    cluster.nodes[DEVICE].run();

    wait_enforcing(&cluster, DEVICE);
    run(&cluster, "allow 80/tcp --to h2");
    assert!(is_banned(&cluster, &client));
    assert_eq!(cluster.member_seen_by(0, DEVICE).unwrap()["id"], member);
    cluster.wait_same_history();
}

#[test]
fn device_that_has_lost_bans_still_enforces_its_own_copy_without_the_cluster() {
    let (mut cluster, client, _listeners) = with_device();
    eventually("the first ruleset to be saved", || saved_ruleset(&cluster), |saved| !saved.is_empty());
    for number in 1..=3 {
        run(&cluster, &format!("block 192.0.2.{number} --by test --for 1h"));
    }
    cluster.nodes[DEVICE].kill();
    cluster.nodes[0].stop();

    cluster.nodes[DEVICE].spawn();
    let _ = cluster.nodes[DEVICE].logged("this host enforces its own copy of the policy");
    let block = || ctl(&cluster.nodes[DEVICE], &format!("block {} --local --for 1h", client.ipv4));
    eventually("a local block", block, |result| result.code == 0);
    assert!(is_banned(&cluster, &client));

    let kernel = cluster.hosts[DEVICE].namespace.shell("nft list ruleset");
    assert!(kernel.contains("192.0.2.3"), "the last ban has survived the crash: {kernel}");
}

#[test]
fn restart_without_the_cluster_keeps_the_bans_in_the_kernel_until_the_cluster_decides() {
    let (mut cluster, client, _listeners) = with_device();
    let other = cluster.network.host(201);
    let is_banned_over_ipv6 =
        |cluster: &Cluster| !packets::tcp(&client.namespace, cluster.hosts[DEVICE].ipv6.into(), SERVICE);
    let site = ipnet::Ipv6Net::new(client.ipv6, 64).unwrap().trunc();
    assert!(!is_banned_over_ipv6(&cluster));

    // The copy stands for a disk that lacks the bans, whenever the device writes them.
    eventually("the first ruleset to be saved", || saved_ruleset(&cluster), |saved| !saved.is_empty());
    cluster.nodes[DEVICE].stop();
    let device = cluster.hosts[DEVICE].namespace.clone();
    let data = cluster.nodes[DEVICE].data_dir().display().to_string();
    assert_eq!(device.shell(&format!("cp -a {data} {data}.before")), "");
    cluster.nodes[DEVICE].run();

    for banned in [client.ipv4.to_string(), other.ipv4.to_string(), site.to_string()] {
        run(&cluster, &format!("block {banned} --by test --for 1h"));
    }
    cluster.nodes[DEVICE].stop();
    let _ = ctl(&cluster.nodes[0], &format!("unblock {} --by test", other.ipv4)).success();
    cluster.nodes[0].stop();

    // The device reboots with the newer ruleset.
    let run_dir = cluster.nodes[DEVICE].run_dir().display().to_string();
    let reboot = format!(
        "cp {data}/dataplane/ruleset.nft {data}.before/dataplane; rm -r {data} {run_dir}; mv {data}.before {data}; nft flush ruleset"
    );
    assert_eq!(device.shell(&reboot), "");

    for (round, local) in ["192.0.2.8", "192.0.2.9"].into_iter().enumerate() {
        if round > 0 {
            cluster.nodes[DEVICE].kill();
        }
        cluster.nodes[DEVICE].spawn();

        let block = || ctl(&cluster.nodes[DEVICE], &format!("block {local} --local --for 1h"));
        eventually("a local block", block, |result| result.code == 0);
        eventually_true("the kernel to have it", || device.shell("nft list ruleset").contains(local));
        assert!(is_banned(&cluster, &client) && is_banned(&cluster, &other) && is_banned_over_ipv6(&cluster));
    }

    let _ = ctl(&cluster.nodes[DEVICE], "unblock 192.0.2.8 --local").success();
    assert!(!device.shell("nft list ruleset").contains("192.0.2.8"), "a local block is no ban");

    cluster.nodes[0].run();
    eventually_true("the lifted ban to end", || !is_banned(&cluster, &other));
    assert!(is_banned(&cluster, &client));
}
