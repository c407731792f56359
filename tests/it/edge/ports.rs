//! The node beside programs that have its default ports.

use appliance_tests::eventually::eventually_true;
use appliance_tests::packets::{Listeners, tcp};
use appliance_tests::replicas::add_restricted;
use appliance_tests::testbed::Testbed;

use super::network::{ctl, servers};

#[test]
fn other_program_does_not_inherit_an_open_port() {
    let mut testbed = Testbed::new();
    let _ = ctl(&testbed.node, "protect --yes --now --wait").success();
    testbed.node.stop();
    let _other = Listeners::new(&testbed.h1.namespace, &[6443, 2380]);
    testbed.node.run();
    testbed.node.wait_enforced();
    eventually_true("closed ports", || !testbed.reaches(6443) && !testbed.reaches(2380));
    let status = ctl(&testbed.node, "cluster status").out;
    assert!(status.contains("api-listen") && status.contains("peer-listen"), "{status}");
    let _ = ctl(&testbed.node, "allow 6443/tcp --wait").success();
    assert!(testbed.reaches(6443));
}

#[test]
fn restricted_host_leaves_both_ports_to_the_policy() {
    let mut cluster = servers(1);
    let replica = add_restricted(&mut cluster);
    let (client, host) = (&cluster.hosts[0].namespace, &cluster.hosts[replica]);
    let _k3s = Listeners::new(&host.namespace, &[2380, 6443]);
    assert!(tcp(client, host.ipv4.into(), 2380));
    let _ = ctl(&cluster.nodes[0], "protect h2 --yes --now --wait").success();
    assert!(!tcp(client, host.ipv4.into(), 2380) && !tcp(client, host.ipv4.into(), 6443));
}
