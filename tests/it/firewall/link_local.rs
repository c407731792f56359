//! A rule by label or host name also matches the link-local addresses of those hosts, but only on their link.

use std::net::{Ipv6Addr, SocketAddrV6, TcpStream};
use std::sync::Arc;

use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::packets::{ATTEMPT, Listeners};

use super::change;
use super::fleet::cluster;

/// The address of the server, on each of its links.
const SERVER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Makes `address` the only link-local address of an interface.
fn set_link_local(namespace: &Namespace, interface: &str, address: &str) {
    let line = format!(
        "ip -6 address flush dev {interface} scope link; ip address add {address}/64 dev {interface} nodad"
    );

    assert_eq!(namespace.shell(&line), "");
}

fn reaches(client: &Namespace) -> bool {
    let link = client.shell("ip -o link show eth0");
    let index = link.split(':').next().and_then(|index| index.parse().ok()).expect("an index");

    let server = SocketAddrV6::new(SERVER, 8055, 0, index).into();
    client.inside(|| TcpStream::connect_timeout(&server, ATTEMPT)).is_ok()
}

#[test]
fn peer_is_admitted_on_its_link_and_a_stranger_with_its_address_is_not() {
    let cluster = cluster(2);
    let (server, peer, node) = (&cluster.hosts[0], &cluster.hosts[1].namespace, &cluster.nodes[0]);
    let _listener = Listeners::new(&server.namespace, &[8055]);
    let neighbour: Host = cluster.network.host(9);

    let other_link = Lan::new();
    let stranger = Arc::new(Namespace::new("stranger"));
    other_link.plug(&server.namespace, "eth1", 1);
    other_link.plug(&stranger, "eth0", 2);
    server.add_address("eth1", [198, 51, 100, 1].into());

    for (namespace, interface, address) in [
        (&server.namespace, "eth0", "fe80::1"),
        (&server.namespace, "eth1", "fe80::1"),
        (peer, "eth0", "fe80::2"),
        (&stranger, "eth0", "fe80::2"),
        (&neighbour.namespace, "eth0", "fe80::9"),
    ] {
        set_link_local(namespace, interface, address);
    }
    let clients = || [peer, &stranger, &neighbour.namespace].map(|client| reaches(client));
    eventually_true("all links to work", || clients() == [true; 3]);

    change(node, "protect --all --label role=lb --ssh-port 22 --yes --wait");
    for who in ["role=lb", "h2"] {
        change(node, &format!("allow 8055/tcp --from {who}"));
        eventually_true("the peer to be admitted", || reaches(peer));
        assert_eq!(clients(), [true, false, false], "{who}");
        change(node, &format!("allow 8055/tcp --from {who} --remove"));
    }

    change(node, "allow 8055/tcp");
    change(node, "deny 8055/tcp --from role=lb");
    assert_eq!(clients(), [false, true, true]);

    change(node, "deny 8055/tcp --from role=lb --remove");
    change(node, "deny 8055/tcp --except role=lb");
    assert_eq!(clients(), [true, false, false]);
}
