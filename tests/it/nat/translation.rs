//! Who reaches the target, and with which address.

use std::net::{TcpStream, UdpSocket};

use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packets::{self, tcp, udp};
use appliance_tests::workloads;

use super::{Gateway, INNER, INNER6, seen_as};
use crate::firewall::assert_has;

#[test]
fn forward_works_from_all_sides_for_both_ip_versions() {
    let gateway = Gateway::protected();
    let (r1, p0, p1) = (&gateway.r1, &gateway.p0, &gateway.p1);
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:80,[{INNER6}]:80"));

    for (address, client, inner_side) in [
        (gateway.outside(), p0.ipv4.to_string(), "198.51.100.1"),
        (gateway.outside6(), p0.ipv6.to_string(), "fd98::1"),
    ] {
        assert_eq!(seen_as(p0, address, 8080, p1), Some(client));
        assert_eq!(seen_as(p1, address, 8080, p1).as_deref(), Some(inner_side), "from the target's network");
        assert_eq!(seen_as(r1, address, 8080, p1).as_deref(), Some(inner_side), "from the host itself");
    }
    assert_eq!(seen_as(p0, p1.ipv4.into(), 80, p1), None);
    assert_eq!(seen_as(p0, p1.ipv6.into(), 80, p1), None);

    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:80 --masquerade"));
    assert_eq!(seen_as(p0, gateway.outside(), 8080, p1).as_deref(), Some("198.51.100.1"));
    assert_eq!(seen_as(p0, gateway.outside6(), 8080, p1), Some(p0.ipv6.to_string()));
}

#[test]
fn replaced_forward_is_deleted() {
    let gateway = Gateway::protected();
    let servers = || {
        [gateway.outside(), gateway.outside6()].map(|address| {
            let is_server = |host| seen_as(&gateway.p0, address, 8080, host).is_some();
            [("inner", &gateway.p1), ("gateway", &gateway.r1)]
                .into_iter()
                .find(|(_, host)| is_server(*host))
                .map(|(name, _)| name)
        })
    };

    for (target, expected) in [
        (":80".to_owned(), [Some("gateway"), Some("gateway")]),
        (format!("{INNER}:80"), [Some("inner"), None]),
        (":80 --for 1h".to_owned(), [Some("gateway"), Some("gateway")]),
        (format!("[{INNER6}]:80"), [Some("inner"), Some("inner")]),
        (":80".to_owned(), [Some("gateway"), Some("gateway")]),
    ] {
        gateway.change(&format!("port-forward 8080/tcp --to {target}"));
        assert_eq!(servers(), expected, "--to {target}");
    }

    gateway.change("port-forward 8080/tcp --to :80 --remove");
    assert_eq!(servers(), [None, None]);
}

#[test]
fn bridge_has_a_hairpin_and_routes_nothing_else() {
    let gateway = Gateway::new();
    let guest =
        workloads::attach(&gateway.r1, "vnet0", ([198, 51, 100, 3].into(), "fd98::3".parse().unwrap()));
    gateway.shell(
        "ip link add br0 up type bridge
        for port in eth1 vnet0; do ip address flush dev $port; ip route flush dev $port; ip link set $port master br0; done
        ip address add 198.51.100.1/24 dev br0; ip address add 169.254.1.1/32 dev br0",
    );

    // The file exists only if the kernel has the module br_netfilter.
    let setting = "/proc/sys/net/bridge/bridge-nf-call-iptables";
    let filter_bridges = |value: u8| gateway.shell(&format!("[ ! -e {setting} ] || echo {value} >{setting}"));
    filter_bridges(0);
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:80"));

    // All packets of the guest go to its gateway.
    let through_forward = || seen_as(&guest, gateway.outside(), 8080, &gateway.p1);
    eventually("the hairpin", through_forward, |seen| seen.as_deref() == Some("198.51.100.1"));
    assert!(!tcp(&guest.namespace, gateway.p1.ipv4.into(), 443));

    filter_bridges(1);
    assert_eq!(through_forward().as_deref(), Some("198.51.100.1"));
}

#[test]
fn ranges_and_ports_of_the_same_host() {
    let gateway = Gateway::protected();
    let client = &gateway.p0.namespace;
    gateway.change(&format!("port-forward 7055-7056 --to {INNER}:8055-8056"));
    gateway.change(&format!("port-forward 8060-8061/udp --to {INNER}"));
    gateway.change("port-forward 81/tcp --to :443");

    for port in [7055, 7056] {
        assert!(tcp(client, gateway.outside(), port) && udp(client, gateway.outside(), port), "{port}");
    }
    assert!(udp(client, gateway.outside(), 8061) && !tcp(client, gateway.outside(), 8061));
    assert!(tcp(client, gateway.outside(), 81) && tcp(client, gateway.outside6(), 81));
    assert!(tcp(&gateway.r1.namespace, gateway.outside(), 81));
    assert!(!tcp(client, gateway.outside(), 443), "the target port is open too");
}

#[test]
fn other_clients_meet_a_closed_port() {
    let gateway = Gateway::protected();
    let (p0, p1) = (&gateway.p0, &gateway.p1);
    gateway.change(&format!("port-forward 8055/tcp --to {INNER}:80 --from {}", p0.ipv4));
    gateway.change(&format!("port-forward 8056/tcp --to {INNER}:80 --on eth1"));

    assert!(seen_as(p0, gateway.outside(), 8055, p1).is_some());
    assert!(!tcp(&p1.namespace, gateway.outside(), 8055));
    assert!(!tcp(&p0.namespace, gateway.outside6(), 8055), "the host's own service is open for IPv6");
    assert!(seen_as(p1, gateway.outside(), 8056, p1).is_some());
    assert!(!tcp(&p0.namespace, gateway.outside(), 8056));
}

#[test]
fn masquerading_has_one_direction_and_both_ip_versions() {
    let gateway = Gateway::protected();
    let (r1, p0, p1) = (&gateway.r1, &gateway.p0, &gateway.p1);
    gateway.change("masquerade --on eth1 --out-on eth0");

    assert_eq!(seen_as(p1, p0.ipv4.into(), 80, p0), Some(r1.ipv4.to_string()));
    assert_eq!(seen_as(p1, p0.ipv6.into(), 80, p0), Some(r1.ipv6.to_string()));
    assert!(packets::ping(&p1.namespace, p0.ipv4.into()));
    assert_eq!(seen_as(p0, p1.ipv4.into(), 80, p1), None);

    gateway.change("deny 80/tcp --forward");
    assert_eq!(seen_as(p1, p0.ipv4.into(), 80, p0), None);
}

#[test]
fn udp_client_that_never_pauses_follows_each_change() {
    let gateway = Gateway::new();
    let listen = |port: u16| {
        let socket = gateway.p1.namespace.inside(|| UdpSocket::bind((INNER, port))).expect("a port");
        socket.set_nonblocking(true).expect("a socket");
        socket
    };
    let targets = [listen(6001), listen(6002)];
    let client = gateway.p0.namespace.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    let reached = || {
        let send = || client.send_to(b"request", (gateway.outside(), 6000));
        until_delivered(&gateway.p0.namespace, send).expect("a sent packet");
        targets.each_ref().map(|target| {
            let sender = target.recv_from(&mut [0; 16]).map(|(_, sender)| sender);
            sender.and_then(|sender| target.send_to(b"response", sender)).is_ok()
        })
    };

    // Conntrack knows the client before the first forward exists.
    gateway.change("port-forward 81/tcp --to :443");
    assert_eq!(reached(), [false, false]);
    for (line, expected) in [
        (format!("port-forward 6000/udp --to {INNER}:6001"), [true, false]),
        (format!("port-forward 6000/udp --to {INNER}:6002"), [false, true]),
        (format!("port-forward 6000/udp --to {INNER}:6001 --for 1h"), [true, false]),
    ] {
        gateway.change(&line);
        assert_eq!(reached(), expected, "{line}");
    }

    // This only moves the end, so no check has to finish before it.
    gateway.change(&format!("port-forward 6000/udp --to {INNER}:6001 --for 2s"));
    eventually_true("the permanent forward to apply again", || reached() == [false, true]);

    gateway.change(&format!("port-forward 7000/udp --to {INNER}"));
    gateway.change("port-forward 6000/udp --remove");
    assert_eq!(reached(), [false, false]);
}

#[test]
fn mss_fits_the_narrower_link() {
    let gateway = Gateway::new();
    gateway.shell("ip link set eth1 mtu 1300");
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));

    let _stream: TcpStream =
        packets::open(&gateway.p0.namespace, gateway.outside(), 8080).expect("a connection");
    for host in [&gateway.p0, &gateway.p1] {
        assert_has(&host.namespace.shell("ss -tni state established"), &[" mss:1248 "]);
    }
}
