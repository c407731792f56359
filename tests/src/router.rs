//! A router with a node, between two hosts that run echo servers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use crate::netns::{Host, Lan, Namespace};
use crate::node::Node;
use crate::packet_checks::TestHosts;
use crate::packets::Listeners;
use crate::testbed::{PORTS, object};

/// A router `r1` between p0 (on eth0) and p1 (on eth1).
pub struct Routed {
    /// The node on `r1`. Its name is h1.
    pub node: Node,
    /// The router.
    pub r1: Host,
    /// The host on eth0 of the router.
    pub p0: Host,
    /// The host on eth1 of the router.
    pub p1: Host,
    _lans: [Lan; 2],
    _listeners: [Listeners; 3],
}

impl Default for Routed {
    fn default() -> Routed {
        Routed::new()
    }
}

impl Routed {
    /// Creates the hosts and their routes, and starts the node.
    pub fn new() -> Routed {
        let (near, far) = (Lan::new(), Lan::new());
        let (r1, p0) = (near.host(1), near.host(2));
        far.plug(&r1.namespace, "eth1", 1);
        let namespace = Namespace::new("p1");
        far.plug(&namespace, "eth0", 2);
        let addresses = |number: u8| {
            let ipv6 = Ipv6Addr::new(0xfd98, 0, 0, 0, 0, 0, 0, number.into());
            (Ipv4Addr::new(198, 51, 100, number), ipv6)
        };
        let (ipv4, ipv6) = addresses(2);
        let p1 = Host { namespace: Arc::new(namespace), ipv4, ipv6 };
        let (gateway, gateway6) = addresses(1);
        for (host, interface, ipv4, ipv6) in [(&r1, "eth1", gateway, gateway6), (&p1, "eth0", ipv4, ipv6)] {
            host.add_address(interface, IpAddr::V4(ipv4));
            host.add_address(interface, IpAddr::V6(ipv6));
        }
        for (host, gateway, gateway6) in [(&p0, r1.ipv4, r1.ipv6), (&p1, gateway, gateway6)] {
            host.namespace.ip(&["route", "add", "default", "via", &gateway.to_string()]);
            host.namespace.ip(&["-6", "route", "add", "default", "via", &gateway6.to_string()]);
        }
        let output = r1
            .namespace
            .shell("echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding");
        assert_eq!(output, "");
        let listeners = [&r1, &p0, &p1].map(|host| Listeners::new(&host.namespace, &PORTS));
        let node = Node::start(&r1, "h1");
        Routed { node, r1, p0, p1, _lans: [near, far], _listeners: listeners }
    }

    /// The three hosts, for packet checks.
    pub fn hosts(&self) -> TestHosts<'_> {
        TestHosts::new(&[("r1", &self.r1), ("p0", &self.p0), ("p1", &self.p1)])
    }
}

/// An endpoint of the router.
pub fn endpoint(interface: &str, label: &str, profiles: &str) -> String {
    object(
        "HostEndpoint",
        &format!("name: r-{interface}, labels: {{ep: {label}}}"),
        &format!("node: h1, interfaceName: {interface}, profiles: [{profiles}]"),
    )
}
