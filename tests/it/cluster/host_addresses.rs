//! Selectors find hosts whose endpoints have no `expectedIPs`: these hosts report the addresses of their interfaces.

use std::net::{IpAddr, Ipv6Addr};

use appliance_tests::closed_port::CLOSED;
use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::enforcement::OPEN;
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::rng::seed;

/// h1 accepts only clients. h2 is a client.
const SERVER_AND_CLIENT: &str = "
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: server, labels: {role: server}}
spec: {node: h1, interfaceName: eth0}
---
apiVersion: projectcalico.org/v3
kind: HostEndpoint
metadata: {name: client, labels: {role: client}}
spec: {node: h2, interfaceName: eth0, profiles: [projectcalico-default-allow]}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: from-clients}
spec:
  selector: role == 'server'
  ingress:
  - {action: Allow, protocol: TCP, source: {selector: role == 'client'}}
";

/// The variable of `--no-report-addresses`.
const SWITCH: &str = "APPLIANCE_NO_REPORT_ADDRESSES";

/// The line of `describe` about the addresses of the client.
fn described(cluster: &Cluster) -> String {
    let text = cluster.ctl(0, &["describe", "hostendpoint", "client"]).success();
    let line = text.lines().find_map(|line| line.strip_prefix("Addresses:"));
    line.unwrap_or_else(|| panic!("no addresses in {text}")).trim().to_owned()
}

/// Replaces the IPv6 address of a host. The members connect to each other over IPv4.
fn replace_address(host: &mut Host, address: Ipv6Addr) {
    host.remove_address("eth0", IpAddr::V6(host.ipv6));
    host.add_address("eth0", IpAddr::V6(address));
    host.ipv6 = address;
}

#[test]
fn rules_follow_the_addresses_that_hosts_report() {
    let mut cluster = Cluster::form_with(3, Options { seed: seed(), enforce: true, ..Options::default() });
    let mut outsider = cluster.network.host(99);
    let server = cluster.hosts[0].namespace.clone();
    let _listeners = Listeners::new(&server, &[CLOSED, OPEN]);
    let address = IpAddr::V6(cluster.hosts[0].ipv6);
    let reaches = |host: &Host, port: u16| packets::tcp(&host.namespace, address, port);
    let wait = |cluster: &Cluster, what: &str, expected: bool| {
        let _ = cluster.eventually(what, || reaches(&cluster.hosts[1], CLOSED), |found| *found == expected);
    };

    let _ = cluster.nodes[2].ctl_with(&["apply", "-f", "-"], SERVER_AND_CLIENT).success();
    cluster.nodes[0].wait_enforced();
    wait(&cluster, "the client to be allowed", true);
    assert!(!reaches(&outsider, CLOSED) && !reaches(&cluster.hosts[2], CLOSED), "others are no clients");
    let client = &cluster.hosts[1];
    assert_eq!(described(&cluster), format!("{}, {} (reported by node h2)", client.ipv4, client.ipv6));

    // The client gets a new address, and a host outside the cluster its old one.
    let old = client.ipv6;
    replace_address(&mut cluster.hosts[1], "fd17::1:3".parse().expect("an address"));
    wait(&cluster, "the new address to be allowed", true);
    replace_address(&mut outsider, old);
    server.ip(&["-6", "neigh", "flush", "dev", "eth0"]);
    let _ = cluster.eventually("the old address to answer", || reaches(&outsider, OPEN), |found| *found);
    assert!(!reaches(&outsider, CLOSED), "the old address belongs to no client");

    // The server reads the addresses again while the client cannot report.
    cluster.nodes[1].kill();
    cluster.restart(0);
    cluster.wait_healthy();
    cluster.nodes[0].wait_enforced();
    assert!(reaches(&cluster.hosts[1], CLOSED), "a host that is switched off keeps its addresses");

    cluster.nodes[1].set_environment(SWITCH, "true");
    cluster.nodes[1].spawn();
    wait(&cluster, "the client to be denied", false);
    let none = "none, because there are no expectedIPs and node h2 reports none for eth0";
    assert_eq!(described(&cluster), none);

    cluster.nodes[1].unset_environment(SWITCH);
    cluster.restart(1);
    wait(&cluster, "the client to be allowed again", true);
    let _ = cluster.ctl(0, &["member", "remove", &name(1), "--yes"]).success();
    wait(&cluster, "the removed host to be denied", false);
}
