//! Checks that hosts stay closed at every moment of a restart, an upgrade or another event.

use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use crate::eventually::eventually_true;
use crate::netns::Host;
use crate::stop_on_drop::StopOnDrop;

/// A port that an endpoint without policy closes.
pub const CLOSED: u16 = 8055;

/// The source ports of the datagrams. They are outside the range of the kernel, because conntrack still allows flows
/// from before the host was closed.
const SOURCE_PORTS: Range<u16> = 10_000..30_000;

/// The time between two datagrams.
const INTERVAL: Duration = Duration::from_millis(3);

/// Sends datagrams to the closed port of all hosts in turn. Each host gets one before `event` begins and one after it has ended, so
/// the datagrams span the event however slow the machine is.
///
/// # Panics
/// If a host answers.
#[track_caller]
pub fn assert_closed_during(outsider: &Host, hosts: &[IpAddr], event: impl FnOnce()) {
    let sender = Sender::default();

    let answers = thread::scope(|scope| {
        let sending = scope.spawn(|| outsider.namespace.inside(|| sender.run(hosts)));
        let stop = StopOnDrop(&sender.stop);
        eventually_true("the first datagrams", || sender.sent.load(Ordering::Relaxed) >= hosts.len());

        event();

        let last = sender.attempts.load(Ordering::Relaxed) + hosts.len();
        eventually_true("the last datagrams", || sender.attempts.load(Ordering::Relaxed) > last);
        drop(stop);
        sending.join().expect("the sender")
    });

    assert!(answers.is_empty(), "{} of {:?} datagrams got through: {answers:#?}", answers.len(), sender.sent);
}

#[derive(Default)]
struct Sender {
    stop: AtomicBool,
    attempts: AtomicUsize,
    /// An attempt fails during a partition, because the neighbour is unknown.
    sent: AtomicUsize,
}

impl Sender {
    /// Returns a description of each answer.
    fn run(&self, hosts: &[IpAddr]) -> Vec<String> {
        // On a busy machine, an answer arrives after its socket was closed. A raw socket still gets a copy.
        let all_udp = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)).expect("a raw socket");
        all_udp.set_nonblocking(true).expect("a flag");

        let start = Instant::now();
        let mut answers = Vec::new();
        for (host, source_port) in hosts.iter().cycle().zip(SOURCE_PORTS.cycle()) {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }

            // Each datagram has a new port, so that it is a new flow and the policy applies.
            let Ok(socket) = UdpSocket::bind(("0.0.0.0", source_port)) else { continue };
            if socket.send_to(b"?", (*host, CLOSED)).is_ok() {
                self.sent.fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(INTERVAL);

            let mut packet = [0; 128];
            while let Ok(length) = (&all_udp).read(&mut packet) {
                let host = answering_host(&packet[..length]);
                answers.extend(host.map(|host| format!("{host} answered after {:?}", start.elapsed())));
            }
            self.attempts.fetch_add(1, Ordering::Relaxed);
        }

        answers
    }
}

/// The sender of this IPv4 packet, if the packet answers one of our datagrams.
fn answering_host(packet: &[u8]) -> Option<Ipv4Addr> {
    let header_bytes = usize::from(packet.first()? & 0x0f) * 4;
    let sender: [u8; 4] = *packet.get(12..)?.first_chunk()?;

    let udp = packet.get(header_bytes..)?;
    let from = u16::from_be_bytes(*udp.first_chunk()?);
    let to = u16::from_be_bytes(*udp.get(2..)?.first_chunk()?);

    (from == CLOSED && SOURCE_PORTS.contains(&to)).then_some(sender.into())
}
