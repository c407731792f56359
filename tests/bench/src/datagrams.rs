//! Measures what a small packet costs. Over a veth pair, the time to send it includes the firewall of the receiver.

use std::io::IoSlice;
use std::net::UdpSocket;

use appliance_tests::netns::Namespace;
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, sendmmsg};

use crate::targets::milliseconds;

/// The address of the firewall.
pub const SERVER: &str = "192.0.2.1";
/// The first address of its client.
pub const CLIENT: &str = "192.0.2.2";
/// The second one.
pub const OTHER_CLIENT: &str = "192.0.2.3";

/// Packets in each system call, so that the call itself hardly counts.
const BATCH: usize = 64;
const BATCHES: usize = 30;
const ROUNDS: usize = 201;

/// A client with a direct link, because a bridge would add its own time to all variants.
#[must_use]
pub fn client_of(server: &Namespace) -> Namespace {
    let client = Namespace::new("client");
    server.ip(&["link", "add", "eth1", "type", "veth", "peer", "name", "eth1", "netns", client.name()]);
    for (namespace, address) in [(server, SERVER), (&client, CLIENT), (&client, OTHER_CLIENT)] {
        namespace.ip(&["address", "add", &format!("{address}/24"), "dev", "eth1"]);
        namespace.ip(&["link", "set", "eth1", "up"]);
    }
    client
}

/// A socket of the client that sends to this port of the server.
///
/// # Panics
/// If the client lacks the address.
#[must_use]
pub fn socket(client: &Namespace, source: &str, port: u16) -> UdpSocket {
    let socket = client.inside(|| UdpSocket::bind((source, 0))).expect("a socket");
    socket.connect((SERVER, port)).expect("a route");
    socket
}

/// The median time for a packet of each socket, in nanoseconds. The sockets take turns, because the speed of a machine varies.
#[must_use]
pub fn nanoseconds(sockets: &[UdpSocket]) -> Vec<f64> {
    let mut times = vec![Vec::new(); sockets.len()];
    for _ in 0..ROUNDS {
        for (socket, times) in sockets.iter().zip(&mut times) {
            times.push(round(socket));
        }
    }
    times.into_iter().map(crate::targets::middle).collect()
}

fn round(socket: &UdpSocket) -> f64 {
    let data = [IoSlice::new(&[0; 16])];
    let mut controls: Vec<_> = (0..BATCH).map(|_| SendAncillaryBuffer::default()).collect();
    let mut batch: Vec<_> = controls.iter_mut().map(|control| MMsgHdr::new(&data, control)).collect();
    let mut sent = 0;
    let time = milliseconds(|| {
        while sent < BATCH * BATCHES {
            // After an ICMP error from a firewall that rejects, one call fails.
            match sendmmsg(socket, &mut batch, SendFlags::empty()) {
                Ok(count) => sent += count,
                Err(rustix::io::Errno::HOSTUNREACH) => {}
                Err(error) => panic!("cannot send: {error}"),
            }
        }
    });
    time * 1e6 / sent as f64
}
