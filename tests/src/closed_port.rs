//! Checks that hosts stay closed at every moment of a restart, an upgrade or another event.

use std::net::{IpAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::eventually::eventually_true;
use crate::netns::Host;
use crate::stop_on_drop::StopOnDrop;

/// A port that an endpoint without policy closes.
pub const CLOSED: u16 = 8055;

/// The source ports of the datagrams. They are outside the range of the kernel, because conntrack still allows flows
/// from before the host was closed.
const SOURCE_PORTS: Range<u16> = 10_000..30_000;

/// The time for which a datagram waits for its answer, before the next one is sent.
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
        let start = Instant::now();
        let mut answers = Vec::new();

        for (host, source_port) in hosts.iter().cycle().zip(SOURCE_PORTS.cycle()) {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }

            // Each datagram has a new port, so that it is a new flow and the policy applies.
            let Ok(socket) = UdpSocket::bind(("0.0.0.0", source_port)) else { continue };
            socket.set_read_timeout(Some(INTERVAL)).expect("a time limit");
            if socket.send_to(b"?", (*host, CLOSED)).is_ok() {
                self.sent.fetch_add(1, Ordering::Relaxed);
            }

            if socket.recv(&mut [0; 8]).is_ok() {
                answers.push(format!("{host} answered port {source_port} after {:?}", start.elapsed()));
            }
            self.attempts.fetch_add(1, Ordering::Relaxed);
        }

        answers
    }
}
