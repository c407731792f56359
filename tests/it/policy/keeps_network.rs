//! Packets that a host or a router needs under any policy.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use appliance_tests::delivery::datagram_arrives;
use appliance_tests::eventually::eventually;
use appliance_tests::netns::Namespace;
use appliance_tests::testbed::{BARE, Testbed, object, policy};

/// Whether one datagram arrives. No answer is sent, so connection tracking does not help.
fn arrives(from: &Namespace, source: u16, to: &Namespace, destination: SocketAddr) -> bool {
    let any = |port| {
        SocketAddr::new(if destination.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() }, port)
    };
    // A process that another test starts holds the last socket of this port for a moment.
    let bind = |namespace: &Namespace, port| {
        eventually("a free port", || namespace.inside(|| UdpSocket::bind(any(port))), Result::is_ok).unwrap()
    };
    let receiver = bind(to, destination.port());
    let sender = bind(from, source);
    datagram_arrives(to, &sender, destination, &receiver)
}

#[test]
fn dhcp_client_works_without_failsafe_ports() {
    let no_failsafes = "failsafeInboundHostPorts: [], failsafeOutboundHostPorts: []";
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}{}",
        policy("p", "ingress: [{action: Deny}], egress: [{action: Deny}]"),
        object("FelixConfiguration", "name: default", no_failsafes),
    ));
    let (h1, x) = (&testbed.h1, &testbed.x);
    let to_host =
        |address: IpAddr, source, port| arrives(&x.namespace, source, &h1.namespace, (address, port).into());
    let from_host =
        |address: IpAddr, source, port| arrives(&h1.namespace, source, &x.namespace, (address, port).into());
    assert!(to_host(h1.ipv4.into(), 67, 68) && to_host(h1.ipv6.into(), 40_000, 546));
    assert!(from_host(x.ipv4.into(), 68, 67) && from_host(x.ipv6.into(), 546, 547));
    assert!(!to_host(h1.ipv4.into(), 68, 67), "a DHCP server needs a rule");
    assert!(!from_host(x.ipv6.into(), 40_001, 547), "only the client's port is open");
}
