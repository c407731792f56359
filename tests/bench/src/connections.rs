//! Measures what a new TCP connection costs. The kernel handles both ends in the thread of the client, so its time is the whole cost.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use appliance_tests::netns::Host;

use crate::targets::middle;

/// The connections of one measurement.
pub const BURST: u32 = 100;

/// A port of a host, and the times of connections to it.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    times: Vec<Times>,
}

/// What one connection takes, in microseconds.
#[derive(Clone, Copy)]
pub struct Times {
    /// Only `connect()`, in which the first packet meets the policy.
    pub connect: f64,
    /// With `accept()` and `close()` at both ends.
    pub whole: f64,
}

impl Server {
    /// # Panics
    /// If the port is in use.
    #[must_use]
    pub fn new(host: &Host, port: u16) -> Server {
        Server::at(host, (host.ipv4, port).into())
    }

    /// The same for another address of the host.
    ///
    /// # Panics
    /// If the port is in use.
    #[must_use]
    pub fn at(host: &Host, address: SocketAddr) -> Server {
        Server {
            listener: host.namespace.inside(|| TcpListener::bind(address)).expect("a port"),
            address,
            times: Vec::new(),
        }
    }

    /// Both ends of a connection from the namespace of this thread.
    ///
    /// # Panics
    /// If it is not answered.
    #[must_use]
    pub fn connect(&self) -> (TcpStream, TcpStream) {
        (
            TcpStream::connect(self.address).expect("a connection"),
            self.listener.accept().expect("its other end").0,
        )
    }

    /// The medians of all bursts.
    #[must_use]
    pub fn median(self) -> Times {
        Times {
            connect: middle(self.times.iter().map(|times| times.connect).collect()),
            whole: middle(self.times.iter().map(|times| times.whole).collect()),
        }
    }

    /// Measures some connections from the namespace of this thread.
    ///
    /// # Panics
    /// If one is not answered.
    pub fn burst(&mut self) {
        let mut connect = Duration::ZERO;
        let start = Instant::now();
        for _ in 0..BURST {
            let before = Instant::now();
            let _client = TcpStream::connect(self.address).expect("a connection");
            connect += before.elapsed();
            let _server = self.listener.accept().expect("its other end");
        }
        let each = |time: Duration| time.as_secs_f64() * 1e6 / f64::from(BURST);
        self.times.push(Times { connect: each(connect), whole: each(start.elapsed()) });
    }
}

/// Measures each server once. They take turns at being the first, which is slower.
pub fn burst(servers: &mut [Server], round: u32) {
    for number in 0..servers.len() {
        servers[(number + round as usize) % servers.len()].burst();
    }
}
