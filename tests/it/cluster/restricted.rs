//! Restricted hosts enforce policy and report about themselves, and can do nothing else.

use std::fs;

use appliance_tests::closed_port::CLOSED;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::ctl::{remote, run};
use appliance_tests::enforcement::{endpoints, outside_host};
use appliance_tests::eventually::eventually_true;
use appliance_tests::packets;
use appliance_tests::prerequisites::appliance;
use appliance_tests::replicas::{add_restricted, has_seal_key, role, wait_follows};
use appliance_tests::rng::seed;

const TIER: &str = "{apiVersion: projectcalico.org/v3, kind: Tier, metadata: {name: t}, spec: {}}";

fn listens(cluster: &Cluster, number: usize) -> bool {
    let sockets = cluster.hosts[number].namespace.shell("ss -Hltn");
    sockets.contains(":6443") || sockets.contains(":2380")
}

fn assert_has_no_rights(cluster: &Cluster, number: usize) {
    let node = &cluster.nodes[number];
    let files = fs::read_dir(node.data_dir().join("pki")).expect("a directory");
    let keys: Vec<_> = files
        .map(|file| file.expect("a file").file_name())
        .filter(|name| name.to_string_lossy().ends_with(".key"))
        .collect();
    assert_eq!(keys, ["node.key"]);
    assert!(!node.kubeconfig().exists() && !listens(cluster, number));
    let refused = node.ctl_with(&["apply", "-f", "-"], TIER).failure();
    assert!(refused.contains("This host is restricted"), "{refused}");
    for command in
        [&["token", "create"][..], &["member", "remove", "h1", "--yes"], &["member", "unrestrict", "h2"]]
    {
        assert!(node.ctl(command).failure().contains("This host is restricted"), "{command:?}");
    }
    assert_eq!(role(cluster, number).as_deref(), Some("replica"));
}

#[test]
fn restricted_host_enforces_reports_and_disarms_itself() {
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    let edge = add_restricted(&mut cluster);
    let (outsider, hosts, _listeners) = outside_host(&cluster);
    let is_open = || packets::udp(&outsider.namespace, hosts[edge], CLOSED);
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &endpoints(2)).success();
    eventually_true("the host to be closed", || !is_open());
    let shows = |command: &[&str], text: &str| {
        let _ = cluster.eventually(text, || cluster.ctl(0, command).out, |out| out.contains(text));
    };
    shows(&["get", "nodes"], "h2");
    shows(&["get", "nodereport", "h2", "-o", "yaml"], "h2-eth0");
    shows(&["member", "list"], "restricted");
    assert_has_no_rights(&cluster, edge);
    assert!(cluster.ctl(edge, &["get", "hep"]).success().contains("h1-eth0"));

    let hostname = cluster.hosts[edge].namespace.shell("hostname");
    let local = |arguments: &[&str]| {
        let mut command = cluster.hosts[edge].namespace.command(&appliance().display().to_string());
        let _ =
            run(command.args(arguments).arg("--data-dir").arg(cluster.nodes[edge].data_dir()), "").success();
    };
    local(&["disarm", "--for", "5m", "--reason", "repair", "--yes-open", hostname.trim()]);
    eventually_true("the host to be open", is_open);
    shows(&["get", "disarm", "h2", "-o", "yaml"], "repair");
    local(&["arm"]);
    eventually_true("the host to be closed again", || !is_open());

    // It repairs itself, and stays restricted.
    let id = || cluster.member_seen_by(0, edge).map(|member| member["id"].clone());
    let old = id();
    let _ = cluster.ctl(edge, &["node", "reseed", "--yes"]).success();
    let _ = cluster.eventually("another member id", id, |id| id.is_some() && *id != old);
    wait_follows(&cluster, edge, "later");
    assert_has_no_rights(&cluster, edge);
}

#[test]
fn voter_is_restricted_and_trusted_again() {
    let mut cluster = Cluster::form(3, seed());
    let copy = cluster.nodes[2].data_dir().with_file_name("copy");
    fs::copy(cluster.nodes[2].kubeconfig(), &copy).expect("copied");
    let with_copy =
        |cluster: &Cluster| remote(&cluster.hosts[0], &copy, &cluster.hosts[0], &["token", "list"]);
    let _ = with_copy(&cluster).success();

    let printed = cluster.eventually(
        "the restriction",
        || cluster.ctl(0, &["member", "restrict", "h3"]),
        |printed| printed.code == 0,
    );
    assert!(printed.out.contains("ca rotate"), "it has had the key: {printed:?}");
    eventually_true("the host to give up its keys and ports", || {
        !has_seal_key(&cluster, 2) && !listens(&cluster, 2) && cluster.ctl(2, &["get", "nodes"]).code == 0
    });
    assert_has_no_rights(&cluster, 2);
    assert!(cluster.ctl(0, &["member", "promote", "h3"]).failure().contains("restricted"));

    let _ = cluster.ctl(0, &["member", "unrestrict", "h3"]).success();
    cluster.wait_role(2, "voter");
    eventually_true("the host to administer", || {
        cluster.nodes[2].kubeconfig().exists() && cluster.ctl(2, &["token", "list"]).code == 0
    });
    assert_ne!(with_copy(&cluster).code, 0, "the old copy stays invalid");
    let history = cluster.ctl(1, &["history"]).success();
    assert!(
        history.contains("restricted member") && history.contains("lifted the restriction of member"),
        "{history}"
    );
}
