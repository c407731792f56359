//! Waits until the kernel has delivered or dropped packets between namespaces, so that a test need not guess that time.
//!
//! A veth or loopback interface puts each packet into one queue of the current CPU. If all packets are sent on one CPU, a marker that
//! is sent later arrives only after each earlier packet has made one hop.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::thread;

use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use crate::netns::Namespace;

/// More hops than an exchange needs: through a router and two bridges, in both directions, with neighbour discovery on each link.
const HOPS_MAX: usize = 64;

/// Runs `send`, and returns when the kernel has processed its packets and all answers of the kernel to them. The markers use the loopback
/// interface of `unfiltered`. This does not cover the links of [`crate::netem`], where a thread forwards the packets.
///
/// # Panics
/// If `send` panics, or the thread cannot be bound to a CPU.
pub fn until_delivered<T: Send>(unfiltered: &Namespace, send: impl FnOnce() -> T + Send) -> T {
    let marker = unfiltered.inside(|| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))).expect("a socket");
    marker.connect(marker.local_addr().expect("its address")).expect("connect the socket to itself");

    let on_one_cpu = || {
        // The threads that `send` starts inherit this setting.
        let mut one_cpu = CpuSet::new();
        one_cpu.set(sched_getcpu());
        sched_setaffinity(None, &one_cpu).expect("bind the thread to its CPU");

        let result = send();

        for _ in 0..HOPS_MAX {
            marker.send(b"m").expect("send a marker");
            marker.recv(&mut [0]).expect("receive the marker");
        }
        result
    };

    thread::scope(|scope| scope.spawn(on_one_cpu).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Whether one datagram of `sender` reaches `receiver` at this address.
pub fn datagram_arrives(
    unfiltered: &Namespace,
    sender: &UdpSocket,
    to: SocketAddr,
    receiver: &UdpSocket,
) -> bool {
    // The firewall of the sender refuses a datagram with an error.
    let is_sent = until_delivered(unfiltered, || sender.send_to(b"?", to).is_ok());

    receiver.set_nonblocking(true).expect("a flag");
    is_sent && receiver.recv(&mut [0]).is_ok()
}
