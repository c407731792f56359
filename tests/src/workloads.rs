//! Workloads behind interfaces of their hosts: `w1` and `w1b` on h1, and `w2` on h2. The hosts are those of [`Testbed`].
//!
//! Each workload is a namespace with the same routes as a container in a Calico network: a link-local gateway, and a route
//! on the host for each address.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use crate::netns::{Host, Namespace};
use crate::packet_checks::TestHosts;
use crate::packets::Listeners;
use crate::testbed::{PORTS, Testbed, object};

/// The name, the node, the interface on the node, and the last two parts of the addresses.
const WORKLOADS: [(&str, &str, &str, u8, u8); 3] =
    [("w1", "h1", "cali1", 0, 2), ("w1b", "h1", "cali2", 0, 3), ("w2", "h2", "cali1", 1, 2)];

/// The hosts of a [`Testbed`] with three workloads.
pub struct Workloads {
    /// The hosts and the node.
    pub testbed: Testbed,
    /// The first workload on h1.
    pub w1: Host,
    w1b: Host,
    w2: Host,
    _listeners: [Listeners; 3],
}

impl Default for Workloads {
    fn default() -> Workloads {
        Workloads::new()
    }
}

impl Workloads {
    /// Creates the hosts and the workloads, but no WorkloadEndpoint.
    pub fn new() -> Workloads {
        let testbed = Testbed::new();
        let (h1, h2) = (&testbed.h1, &testbed.h2);
        for host in [h1, h2] {
            run(
                host,
                "echo 1 >/proc/sys/net/ipv4/ip_forward
                 echo 1 >/proc/sys/net/ipv6/conf/all/forwarding",
            );
        }
        for (host, subnet, gateway) in [(h1, 1, h2), (h2, 0, h1), (&testbed.x, 0, h1), (&testbed.x, 1, h2)] {
            let (ipv4, ipv6) = addresses(subnet, 0);
            run(
                host,
                &format!(
                    "ip route add {ipv4}/24 via {}
                     ip route add {ipv6}/64 via {}",
                    gateway.ipv4, gateway.ipv6
                ),
            );
        }
        let [w1, w1b, w2] = WORKLOADS.map(|(_, node, interface, subnet, number)| {
            attach(if node == "h1" { h1 } else { h2 }, interface, addresses(subnet, number))
        });
        let listeners = [&w1, &w1b, &w2].map(|workload| Listeners::new(&workload.namespace, &PORTS));
        Workloads { testbed, w1, w1b, w2, _listeners: listeners }
    }

    /// Creates the hosts, the workloads, and a WorkloadEndpoint for each. They allow all traffic that no policy matches.
    pub fn with_endpoints() -> Workloads {
        let workloads = Workloads::new();
        workloads.testbed.node.apply(&endpoints("profiles: [projectcalico-default-allow]"));
        workloads
    }

    /// All hosts and workloads.
    pub fn hosts(&self) -> TestHosts<'_> {
        let Testbed { h1, h2, x, .. } = &self.testbed;
        TestHosts::new(&[
            ("h1", h1),
            ("h2", h2),
            ("x", x),
            ("w1", &self.w1),
            ("w1b", &self.w1b),
            ("w2", &self.w2),
        ])
    }
}

/// A WorkloadEndpoint for each workload, with more fields in flow style. The label `name` has the name of the workload.
pub fn endpoints(fields: &str) -> String {
    WORKLOADS.map(|(name, ..)| endpoint(name, fields)).concat()
}

/// The WorkloadEndpoint of one workload.
pub fn endpoint(name: &str, fields: &str) -> String {
    let (_, node, interface, subnet, number) =
        WORKLOADS.into_iter().find(|(known, ..)| *known == name).expect("a workload with this name");
    let (ipv4, ipv6) = addresses(subnet, number);
    object(
        "WorkloadEndpoint",
        &format!("namespace: default, labels: {{name: {name}}}"),
        &format!(
            "node: {node}, orchestrator: test, workload: {name}, endpoint: eth0, interfaceName: {interface}, \
             ipNetworks: [{ipv4}/32, \"{ipv6}/128\"], {fields}"
        ),
    )
}

/// The addresses 10.65.SUBNET.NUMBER and fd65:0:0:SUBNET::NUMBER.
fn addresses(subnet: u8, number: u8) -> (Ipv4Addr, Ipv6Addr) {
    let ipv6 = Ipv6Addr::new(0xfd65, 0, 0, subnet.into(), 0, 0, 0, number.into());
    (Ipv4Addr::new(10, 65, subnet, number), ipv6)
}

/// Connects a new workload to an interface of `host`.
pub fn attach(host: &Host, interface: &str, (ipv4, ipv6): (Ipv4Addr, Ipv6Addr)) -> Host {
    let workload = Host { namespace: Arc::new(Namespace::new("workload")), ipv4, ipv6 };
    run(
        host,
        &format!(
            "ip link add {interface} type veth peer name eth0 netns {}
             ip link set {interface} up
             ip addr add 169.254.1.1/32 dev {interface}
             ip addr add fe80::1/64 dev {interface} nodad
             ip route add {ipv4} dev {interface} src {}
             ip route add {ipv6} dev {interface} src {}",
            workload.namespace.name(),
            host.ipv4,
            host.ipv6
        ),
    );
    run(
        &workload,
        &format!(
            "ip link set eth0 up
             ip addr add {ipv4}/32 dev eth0
             ip addr add {ipv6}/128 dev eth0 nodad
             ip route add 169.254.1.1 dev eth0
             ip route add default via 169.254.1.1
             ip route add default via fe80::1 dev eth0"
        ),
    );
    workload
}

/// Runs shell commands that print nothing if they succeed.
fn run(host: &Host, commands: &str) {
    assert_eq!(host.namespace.shell(commands), "", "{commands}");
}
