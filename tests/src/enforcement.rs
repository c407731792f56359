//! Closes the hosts of a cluster by policy, and checks them with packets from a host outside of the cluster.

use std::net::IpAddr;
use std::{fs, thread};

use crate::closed_port::CLOSED;
use crate::cluster::{Cluster, Options, name};
use crate::eventually::{eventually, eventually_true};
use crate::netns::Host;
use crate::packets::{self, Listeners};
use crate::rng::seed;

/// A failsafe port.
pub const OPEN: u16 = 22;

/// Disables all failsafe ports. Only the ports of the cluster itself stay open.
pub const NO_FAILSAFES: &str = "
apiVersion: projectcalico.org/v3
kind: FelixConfiguration
metadata: {name: default}
spec: {failsafeInboundHostPorts: [], failsafeOutboundHostPorts: []}
";

/// An endpoint for every node that allows only the failsafe ports.
pub fn endpoints(nodes: usize) -> String {
    let endpoint = |number: usize| {
        let (name, address) = (name(number), format!("172.17.0.{}", number + 2));
        format!(
            "---\napiVersion: projectcalico.org/v3\nkind: HostEndpoint\nmetadata: {{name: {name}-eth0}}\n\
             spec: {{node: {name}, interfaceName: eth0, expectedIPs: [{address}]}}\n"
        )
    };
    (0..nodes).map(endpoint).collect()
}

/// A host outside the cluster, the addresses of the members, and the echo servers on the members.
pub fn outside_host(cluster: &Cluster) -> (Host, Vec<IpAddr>, Vec<Listeners>) {
    let listeners =
        cluster.hosts.iter().map(|host| Listeners::new(&host.namespace, &[CLOSED, OPEN])).collect();
    let hosts = cluster.hosts.iter().map(|host| IpAddr::V4(host.ipv4)).collect();
    (cluster.network.host(99), hosts, listeners)
}

/// Three members that enforce policy on their hosts.
pub fn enforcing_cluster() -> Cluster {
    Cluster::form_with(3, Options { seed: seed(), enforce: true, ..Options::default() })
}

/// Connects to all hosts at the same time, because each dropped connection needs the whole timeout.
pub fn reached(outsider: &Host, hosts: &[IpAddr], port: u16) -> Vec<bool> {
    thread::scope(|scope| {
        let asked: Vec<_> = hosts
            .iter()
            .map(|host| scope.spawn(move || packets::tcp(&outsider.namespace, *host, port)))
            .collect();
        asked.into_iter().map(|asked| asked.join().expect("an answer")).collect()
    })
}

/// Closes all hosts except for the failsafe ports, and waits until this policy is saved on their disks.
pub fn close_hosts(outsider: &Host, cluster: &Cluster, hosts: &[IpAddr]) {
    let _ = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], &endpoints(hosts.len())).success();
    for node in &cluster.nodes {
        let saved = node.data_dir().join("dataplane/ruleset.nft");
        let has_endpoint = || fs::read_to_string(&saved).is_ok_and(|text| text.contains("eth0"));
        eventually_true("the ruleset to be saved", has_endpoint);
    }
    let _ = eventually(
        "every host to be closed",
        || reached(outsider, hosts, CLOSED),
        |reached| none_reached(reached),
    );
}

/// Whether all results of [`reached`] are negative.
pub fn none_reached(reached: &[bool]) -> bool {
    reached.iter().all(|reached| !reached)
}
