//! A host keeps its policy if its node has no data, has older data than the host enforces, or cannot start.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use appliance_tests::closed_port::{CLOSED, assert_closed_during};
use appliance_tests::cluster::PEER_PORT;
use appliance_tests::ctl::run;
use appliance_tests::enforcement::{
    OPEN, close_hosts, enforcing_cluster, none_reached, outside_host, reached,
};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Lan;
use appliance_tests::node::{Node, assert_start_fails};
use appliance_tests::packets::{self, Listeners};
use appliance_tests::testbed::{BARE, Testbed};
use appliance_tests::tmpfs::Tmpfs;
use appliance_tests::units;

/// The log line of a removed member that never received a copy of the data.
const NO_COPY_OF_THE_DATA: &str = "this member was removed, and its copy of the policy (revision 1)";

/// Whether the saved ruleset of a node contains an endpoint.
fn is_ruleset_saved(node: &Node) -> bool {
    let text = fs::read_to_string(node.data_dir().join("dataplane/ruleset.nft"));
    text.is_ok_and(|text| text.contains("hep/"))
}

/// Deletes everything in a directory except `keep`.
fn delete_all(directory: &Path, keep: &str) {
    for entry in fs::read_dir(directory).expect("list a directory") {
        let path = entry.expect("an entry").path();
        match path.file_name().is_some_and(|name| name == keep) {
            true => {}
            false if path.is_dir() => fs::remove_dir_all(path).expect("remove it"),
            false => fs::remove_file(path).expect("remove it"),
        }
    }
}

#[test]
fn new_cluster_is_refused_on_a_host_with_policy() {
    let mut testbed = Testbed::enforcing(BARE);
    eventually_true("the ruleset to be saved", || is_ruleset_saved(&testbed.node));
    testbed.node.stop();
    let data_dir = testbed.node.data_dir();
    let (kept, gone) = (data_dir.with_file_name("kept"), data_dir.with_file_name("gone"));
    let _ = run(Command::new("cp").arg("-a").arg(data_dir.join("dataplane")).arg(&kept), "").success();
    // Like a volume that is not mounted.
    delete_all(&data_dir, "");
    let output = assert_start_fails(&mut testbed.node);
    assert!(output.contains("this host already enforces policy") && output.contains("h1-eth0"), "{output}");
    for way in ["--join", "snapshot restore", "appliance reset --open"] {
        assert!(output.contains(way), "{way}: {output}");
    }
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the host is still closed");

    // After a reboot, with only the last policy in the directory.
    delete_all(&data_dir, "");
    fs::rename(&kept, data_dir.join("dataplane")).expect("put it back");
    assert_eq!(testbed.h1.namespace.shell("nft flush ruleset"), "");
    let output = assert_start_fails(&mut testbed.node);
    assert!(output.contains("this host already enforces policy"), "{output}");
    assert!(!testbed.reaches(8055), "the last policy was loaded before the error");

    fs::rename(data_dir.join("dataplane"), gone).expect("delete the last policy");
    assert_eq!(testbed.h1.namespace.shell("nft delete table inet appliance"), "");
    testbed.node.run();
    assert!(testbed.reaches(8055), "the new cluster has no policy");
}

#[test]
fn host_with_a_read_only_disk_loads_its_last_policy() {
    let lan = Lan::new();
    let (h1, x) = (lan.host(2), lan.host(9));
    let _listeners = Listeners::new(&h1.namespace, &[CLOSED, OPEN]);
    let closed = |port| !packets::tcp(&x.namespace, IpAddr::V4(h1.ipv4), port);
    let mut node = Node::prepare(&h1, "h1", &[]);
    let disk = Tmpfs::mount(node.data_dir(), 48);
    node.run();
    node.apply(BARE);
    eventually_true("the ruleset to be saved", || is_ruleset_saved(&node));
    node.stop();
    for change in ["nft flush ruleset", "nft flush table inet appliance"] {
        disk.remount("ro");
        assert_eq!(h1.namespace.shell(change), "");
        assert!(!closed(CLOSED), "open after {change}");
        let output = assert_start_fails(&mut node);
        assert!(output.contains("data directory") && output.contains("Read-only file system"), "{output}");
        assert!(closed(CLOSED) && !closed(OPEN), "after {change}");
        disk.remount("rw");
    }
    node.run();
    node.wait_enforced();
    assert!(closed(CLOSED) && !closed(OPEN));
}

#[test]
fn member_removed_during_a_reseed_keeps_its_host_closed() {
    let mut cluster = enforcing_cluster();
    let (outsider, hosts, _listeners) = outside_host(&cluster);
    close_hosts(&outsider, &cluster, &hosts);
    cluster.nodes[2].kill();
    fs::remove_dir_all(cluster.nodes[2].data_dir().join("wal")).expect("lose the log");
    // The member can connect to the API of the others, but not to their peer port, so it gets no copy.
    cluster.cut_port(2, PEER_PORT);
    assert_closed_during(&outsider, &hosts[2..], || {
        cluster.nodes[2].spawn();
        let _ = cluster.nodes[2].logged("joins again as");
        let member = || cluster.member_seen_by(0, 2);
        let _ = cluster.eventually("the new member", member, |member| {
            member.as_ref().is_some_and(|member| member["role"] == "learner")
        });
        let _ = cluster.ctl(0, &["member", "remove", "h3", "--yes"]).success();
        cluster.restore_port(2);
        let _ = cluster.nodes[2].logged("the cluster has removed this member");
        let output = cluster.nodes[2].logged(NO_COPY_OF_THE_DATA);
        assert!(output.contains("ERROR"), "{output}");
        for _ in 0..3 {
            let before = cluster.nodes[2].log().len();
            cluster.restart(2);
            eventually_true("the same error after each start", || {
                cluster.nodes[2].log().split_off(before).contains(NO_COPY_OF_THE_DATA)
            });
        }
    });
    assert_eq!(cluster.hosts[2].namespace.shell("nft flush ruleset"), "");
    let closed = || reached(&outsider, &hosts[2..], CLOSED);
    let _ = eventually("the ruleset to be restored", closed, |reached| none_reached(reached));
}

#[test]
fn host_keeps_its_last_policy_until_it_joins_again() {
    let mut cluster = enforcing_cluster();
    let (outsider, hosts, _listeners) = outside_host(&cluster);
    close_hosts(&outsider, &cluster, &hosts);
    let id = cluster.status(2).expect("a status")["cluster"].as_str().unwrap_or_default().to_owned();
    (0..2).for_each(|number| cluster.nodes[number].kill());
    // `recover` fails while there may be an election.
    let recover = || cluster.ctl(2, &["recover", "--yes", "--cluster", &id]);
    let printed = cluster.eventually("the recovery", recover, |printed| printed.code == 0).success();

    // Runs the printed commands on host 0, with its data directory.
    let data_dir = cluster.nodes[0].data_dir();
    let steps: Vec<&str> = printed.lines().filter(|line| line.contains("/var/lib/appliance")).collect();
    assert_eq!(steps.len(), 2, "{printed}");
    let steps = steps.join(" &&").replace("/var/lib/appliance", &data_dir.display().to_string());
    let _ = run(Command::new("sh").args(["-c", &steps]), "").success();
    let left: Vec<_> =
        fs::read_dir(&data_dir).expect("list it").map(|entry| entry.expect("one").file_name()).collect();
    assert_eq!(left, ["dataplane"]);
    assert_eq!(cluster.hosts[0].namespace.shell("nft flush ruleset"), "");
    assert!(units::boot(&cluster.hosts[0].namespace, &data_dir), "the boot unit");
    assert_eq!(reached(&outsider, &hosts[..1], CLOSED), [false], "closed after a reboot");

    assert_closed_during(&outsider, &hosts[..1], || {
        cluster.join(0, 2);
        cluster.restart(0);
        cluster.wait_healthy();
    });
    assert_eq!(reached(&outsider, &hosts[..1], OPEN), [true]);
}
