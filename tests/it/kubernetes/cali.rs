//! The pods at `cali…` interfaces, which have no WorkloadEndpoint.

use appliance_tests::eventually::eventually;
use appliance_tests::packets::Listeners;

use super::nodes::{NODE_PORT, Nodes, PodNetwork, Probe, addresses, check, pod_addresses};

#[test]
fn pod_is_filtered_like_any_other_machine() {
    let cluster = Nodes::new(1, PodNetwork::Calico);
    let host = addresses(&cluster.hosts[0]);
    let _ssh = Listeners::new(&cluster.hosts[0].namespace, &[22]);
    let to_pod = || Probe { from: &cluster.hosts[0].namespace, to: pod_addresses(1), port: 5432 };
    let to_host = |port| cluster.of_pod(host, port);
    check(&[22, 5432, NODE_PORT].map(to_host), &[]);

    cluster.protect("--ssh-from 172.17.0.99");
    check(&[to_pod()], &[22, 5432, NODE_PORT].map(to_host));

    cluster.change("allow any --on cali*");
    cluster.change("deny 5432/tcp");
    cluster.change("deny 5432/tcp --out");
    check(&[to_host(10250)], &[to_host(5432), to_pod()]);
}

#[test]
fn older_protection_stays_open_and_says_so_until_the_next_protect() {
    let cluster = Nodes::new(1, PodNetwork::Calico);
    let node = &cluster.nodes[0];
    let to_host = || [cluster.of_pod(addresses(&cluster.hosts[0]), 5432)];
    cluster.protect("");
    cluster.change(r#"patch hep protected-h1 -p {"metadata":{"annotations":{"appliance/pods":null}}}"#);

    cluster.change("deny 5432/tcp");
    let gap = "pods or containers can pass without a rule; to close that: appliance protect h1";
    for command in ["status", "cluster check"] {
        eventually("the gap", || node.view(command), |output| output.out.contains(gap));
    }

    let exported = node.ctl(&["export"]).success();
    let _ = node.ctl_with(&["sync", "-f", "-", "--check"], &exported).success();
    check(&to_host(), &[]);

    cluster.protect("");
    check(&[], &to_host());
    assert!(!node.view("status").out.contains("older version"));
}
