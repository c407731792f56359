//! Measures what a new TCP connection costs. The kernel handles both ends in the thread of the client, so its time is the whole cost.

use std::net::{SocketAddr, TcpListener, TcpStream};

use appliance_tests::netns::Host;

use crate::targets::milliseconds;

/// The connections of one measurement.
pub const BURST: u32 = 100;

/// A port of a host, and the times of connections to it.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    times: Vec<f64>,
}

impl Server {
    /// # Panics
    /// If the port is in use.
    #[must_use]
    pub fn new(host: &Host, port: u16) -> Server {
        let address = (host.ipv4, port).into();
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

    /// The median time of one connection, in microseconds.
    #[must_use]
    pub fn median(mut self) -> f64 {
        let middle = self.times.len() / 2;
        *self.times.select_nth_unstable_by(middle, f64::total_cmp).1
    }
}

/// Measures each server once. They take turns at being the first, which is slower.
pub fn burst(servers: &mut [Server], round: u32) {
    for number in 0..servers.len() {
        let server = &mut servers[(number + round as usize) % servers.len()];
        let time = milliseconds(|| (0..BURST).for_each(|_| drop(server.connect())));
        server.times.push(time * 1e3 / f64::from(BURST));
    }
}
