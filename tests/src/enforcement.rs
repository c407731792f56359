//! Closes the hosts of a cluster by policy, and checks them with packets from a host outside of the cluster.

use std::net::{IpAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::cluster::{Cluster, Options, name};
use crate::eventually::{eventually, eventually_true};
use crate::netns::Host;
use crate::packets::{self, Listeners};
use crate::rng::seed;
use crate::stop_on_drop::StopOnDrop;

/// A port that an endpoint without policy closes.
pub const CLOSED: u16 = 8055;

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

/// The source ports of the datagrams. They are outside the range of the kernel, because conntrack still allows flows
/// from before the host was closed.
const SOURCE_PORTS: Range<u16> = 10_000..30_000;

/// Sends datagrams at the closed port of every host while `f` runs, and counts the answers.
pub fn answers_during(outsider: &Host, hosts: &[IpAddr], f: impl FnOnce()) -> (usize, usize) {
    let (stop, sent, answered) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    thread::scope(|scope| {
        scope.spawn(|| {
            outsider.namespace.inside(|| {
                let since = Instant::now();
                for (to, from) in hosts.iter().cycle().zip(SOURCE_PORTS.cycle()) {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    // A new port for each datagram, so that each is a new flow and the policy applies.
                    let Ok(socket) = UdpSocket::bind(("0.0.0.0", from)) else { continue };
                    socket.set_read_timeout(Some(Duration::from_millis(3))).expect("a time limit");
                    // Sending can fail during a partition, because the neighbour is unknown.
                    sent.fetch_add(
                        usize::from(socket.send_to(b"?", (*to, CLOSED)).is_ok()),
                        Ordering::Relaxed,
                    );
                    if socket.recv(&mut [0; 8]).is_ok() {
                        eprintln!(
                            "{to} answered a datagram from port {from}, {:?} after the first",
                            since.elapsed()
                        );
                        answered.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        });
        let over = StopOnDrop(&stop);
        f();
        drop(over);
    });
    (sent.into_inner(), answered.into_inner())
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
