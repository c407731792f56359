//! What happens to the flows that are running when a NAT rule begins or ends.

use std::net::{SocketAddr, UdpSocket};

use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Host;
use appliance_tests::packets::{self, carries_data, tcp};

use super::{Gateway, INNER};

/// A UDP client that always sends from the same port, and its server.
pub(super) struct Flow<'a> {
    host: &'a Host,
    client: UdpSocket,
    server: UdpSocket,
    /// The address that the client dials.
    destination: SocketAddr,
}

impl<'a> Flow<'a> {
    pub(super) fn new(client: &'a Host, server: &Host, port: u16) -> Flow<'a> {
        let bind = |host: &Host, port| {
            let socket = host.namespace.inside(|| UdpSocket::bind((host.ipv4, port))).expect("a port");
            socket.set_nonblocking(true).expect("a socket");
            socket
        };

        let destination = SocketAddr::from((server.ipv4, port));
        Flow { host: client, client: bind(client, 0), server: bind(server, port), destination }
    }

    /// Sends a request, and answers it. Returns the source with which the request has arrived.
    pub(super) fn seen_as(&self) -> Option<String> {
        let request = || self.client.send_to(b"request", self.destination);
        until_delivered(&self.host.namespace, request).expect("a sent packet");

        let (_, sender) = self.server.recv_from(&mut [0; 16]).ok()?;
        until_delivered(&self.host.namespace, || self.server.send_to(b"response", sender)).expect("a reply");
        Some(sender.ip().to_string())
    }
}

#[test]
fn tcp_connections_outlive_the_last_rule() {
    for (rule, is_forward) in [
        (format!("port-forward 8080/tcp --to {INNER}:443"), true),
        ("masquerade --on eth1 --out-on eth0".to_owned(), false),
    ] {
        let gateway = Gateway::protected();
        let (client, server, port) = if is_forward {
            (&gateway.p0.namespace, gateway.outside(), 8080)
        } else {
            (&gateway.p1.namespace, gateway.p0.ipv4.into(), 443)
        };
        gateway.change(&rule);
        let mut stream = packets::open(client, server, port).expect("a connection");

        gateway.change(&format!("{rule} --remove"));
        assert!(carries_data(&mut stream), "{rule}");
        assert!(!tcp(client, server, port) && !tcp(&gateway.p0.namespace, gateway.p1.ipv4.into(), 443));

        drop(stream);
        eventually_true("forwarding to end with the connection", || gateway.forwarding().is_empty());
    }
}

#[test]
fn udp_flow_follows_each_change_of_masquerading() {
    let gateway = Gateway::new();
    gateway.shell("echo 1 >/proc/sys/net/ipv4/ip_forward; ip address add 172.17.0.77/16 dev eth0");
    gateway.change("port-forward 81/tcp --to :443");
    let flow = Flow::new(&gateway.p1, &gateway.p0, 6000);
    assert_eq!(flow.seen_as().as_deref(), Some(INNER));

    for (flags, source) in [
        ("", "172.17.0.1"),
        (" --source 172.17.0.77", "172.17.0.77"),
        (" --except 172.17.0.0/16", INNER),
        ("", "172.17.0.1"),
        (" --remove", INNER),
    ] {
        gateway.change(&format!("masquerade --on eth1 --out-on eth0{flags}"));
        assert_eq!(flow.seen_as().as_deref(), Some(source), "{flags}");
    }
}

#[test]
fn udp_forward_that_ends_while_the_node_is_stopped_ends_its_flow() {
    let mut gateway = Gateway::new();
    gateway.shell("echo 1 >/proc/sys/net/ipv4/ip_forward");
    gateway.change(&format!("port-forward 6000/udp --to {INNER}:6001 --for 1h"));
    gateway.change(&format!("port-forward 6000/udp --to {INNER}:6001 --for 5s"));

    let outside = gateway.outside();
    let routed = &mut gateway.0;
    let flow = Flow { destination: (outside, 6000).into(), ..Flow::new(&routed.p0, &routed.p1, 6001) };
    let new_client = || {
        let socket = routed.p0.namespace.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        until_delivered(&routed.p0.namespace, || socket.send_to(b"new", flow.destination)).expect("sent");
        flow.server.recv(&mut [0; 16]).is_ok()
    };
    flow.seen_as();
    routed.node.stop();

    eventually_true("the rule to end", || !new_client());
    routed.node.run();
    eventually_true("the flow to end", || flow.seen_as().is_none());
}

#[test]
fn sever_ends_the_connections_of_a_removed_rule() {
    let gateway = Gateway::protected();
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));
    let mut stream = packets::open(&gateway.p0.namespace, gateway.outside(), 8080).expect("a connection");

    gateway.change("port-forward 8080/tcp --remove");
    let _ = gateway.ctl("sever").success();
    assert!(!carries_data(&mut stream));
}

#[test]
fn udp_client_reaches_a_service_that_binds_a_second_address_later() {
    let gateway = Gateway::new();
    gateway.shell("ip address add 172.17.0.77/16 dev eth0");
    gateway.change("port-forward 6000/udp --to :6001");

    let client = gateway.p0.namespace.inside(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    let send = || until_delivered(&gateway.p0.namespace, || client.send_to(b"request", "172.17.0.77:6000"));
    send().expect("a sent packet");

    let server = gateway.r1.namespace.inside(|| UdpSocket::bind("172.17.0.77:6001")).expect("a port");
    server.set_nonblocking(true).expect("a socket");
    eventually_true("the request to arrive", || send().is_ok() && server.recv(&mut [0; 16]).is_ok());
}
