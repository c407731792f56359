//! Sends probes in batches, and knows without a time limit which of them are lost.
//!
//! Linux puts each packet that crosses a veth pair or `lo` into a queue of the current CPU. So when a thread that stays on one CPU has
//! received a datagram over `lo`, all of its earlier packets have crossed one more link, however busy the machine is.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netdevice::name_to_index;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use socket2::{Domain, Socket, Type};

use super::family::Family;
use super::layout::{Listener, Service};
use super::probes::Probe;
use crate::eventually::TIMEOUT;

/// The probes of one batch must fit into the receive buffer of one socket.
pub(super) const BATCH_MAX: usize = 100;

/// More links than a handshake crosses, with the search for each neighbour on its way.
const LINKS_MAX: usize = 48;

/// The interface on which all machines send and receive multicast and broadcasts.
const MULTICAST_INTERFACE: &str = "eth0";

/// A ping with the id of a recent one would belong to an established connection.
static NEXT_PING: AtomicU16 = AtomicU16::new(1);

/// What has happened to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server has received it. For TCP and ping, the client has also received the reply.
    Passed,
    /// The client has received a TCP reset.
    Reset,
    /// Neither has happened.
    Lost,
}

/// The listening sockets of one machine.
pub(super) struct Servers {
    sockets: Vec<(Service, Socket)>,
}

impl Servers {
    /// Listens in the namespace of this thread.
    pub(super) fn open(listeners: &[Listener]) -> io::Result<Servers> {
        let mut sockets = Vec::new();
        for listener in listeners.iter().filter(|listener| listener.service != Service::Ping) {
            for family in Family::ALL {
                sockets.push((listener.service, listen(listener, family)?));
            }
        }
        Ok(Servers { sockets })
    }

    /// Empties all queues. Returns the numbers at the ends of the datagrams.
    pub(super) fn receive(&self) -> BTreeSet<usize> {
        let mut numbers = BTreeSet::new();
        let mut buffer = [0; 128];
        for (service, socket) in &self.sockets {
            if let Service::Tcp(_) = service {
                while socket.accept().is_ok() {}
                continue;
            }
            while let Ok(length) = (&*socket).read(&mut buffer) {
                if let Some(number) = buffer[..length].last_chunk() {
                    numbers.insert(usize::from_be_bytes(*number));
                }
            }
        }
        numbers
    }
}

fn listen(listener: &Listener, family: Family) -> io::Result<Socket> {
    let socket = open(listener.service, family)?;
    if listener.service.port() != 0 {
        if family == Family::V6 {
            socket.set_only_v6(true)?;
        }
        // A test can start a resolver beside the host's own port 53.
        socket.set_reuse_address(true)?;
        let any = family.select(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into());
        let address = listener.address.map_or(any, |address| family.address(address));
        socket.bind(&SocketAddr::new(address, listener.service.port()).into())?;
    }
    if let Service::Tcp(_) = listener.service {
        socket.listen(1_024)?;
    }
    match listener.group.map(|group| family.address(group)) {
        Some(IpAddr::V4(group)) => socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED)?,
        Some(IpAddr::V6(group)) => {
            socket.join_multicast_v6(&group, name_to_index(&socket, MULTICAST_INTERFACE)?)?
        }
        None => {}
    }
    Ok(socket)
}

/// Sends probes from the namespace of this thread, and returns what the client sees. Each datagram ends with the number of its probe.
pub(super) fn send(probes: &[(usize, &Probe)]) -> io::Result<Vec<Outcome>> {
    let mut this_cpu = CpuSet::new();
    this_cpu.set(sched_getcpu());
    sched_setaffinity(None, &this_cpu)?;
    let mut sockets = Vec::new();
    for (number, probe) in probes {
        sockets.push((probe.service, start(probe, *number)?));
    }
    wait_for_delivery()?;
    let outcomes = sockets.into_iter().map(|(service, socket)| finish(service, socket)).collect();
    // The resets of the closed sockets must not meet a later policy.
    wait_for_delivery()?;
    outcomes
}

fn start(probe: &Probe, number: usize) -> io::Result<Socket> {
    let socket = open(probe.service, probe.family)?;
    let id = if probe.service == Service::Ping { NEXT_PING.fetch_add(1, Ordering::Relaxed) } else { 0 };
    socket.bind(&SocketAddr::new(probe.source(), id).into())?;
    if probe.destination.is_multicast() {
        socket.bind_device(Some(MULTICAST_INTERFACE.as_bytes()))?;
        match probe.family {
            Family::V4 => socket.set_multicast_loop_v4(false)?,
            Family::V6 => socket.set_multicast_loop_v6(false)?,
        }
    }
    if probe.is_broadcast() {
        socket.bind_device(Some(MULTICAST_INTERFACE.as_bytes()))?;
        socket.set_broadcast(true)?;
    }
    let destination = SocketAddr::new(probe.destination, probe.service.port()).into();
    let result = if let Service::Tcp(_) = probe.service {
        // After a reset, connection tracking treats the same ports as a new connection.
        socket.set_linger(Some(Duration::ZERO))?;
        socket.connect(&destination)
    } else {
        // Zeros are a valid header for each of the protocols.
        let mut payload = vec![0; 16];
        if probe.service == Service::Ping {
            payload[0] = probe.family.select(8, 128);
        }
        payload.extend(number.to_be_bytes());
        socket.send_to(&payload, &destination).map(|_| ())
    };
    match result {
        // The client's own firewall causes EPERM.
        Err(error) if !matches!(Errno::from_io_error(&error), Some(Errno::INPROGRESS | Errno::PERM)) => {
            Err(error)
        }
        _ => Ok(socket),
    }
}

fn finish(service: Service, mut socket: Socket) -> io::Result<Outcome> {
    Ok(match service {
        Service::Tcp(_) if socket.peer_addr().is_ok() => Outcome::Passed,
        Service::Tcp(_) => match socket.take_error()? {
            Some(error) if error.kind() == ErrorKind::ConnectionRefused => Outcome::Reset,
            _ => Outcome::Lost,
        },
        Service::Ping if socket.read(&mut [0; 64]).is_ok() => Outcome::Passed,
        _ => Outcome::Lost,
    })
}

fn wait_for_delivery() -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.connect(socket.local_addr()?)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    for _ in 0..LINKS_MAX {
        socket.send(&[0])?;
        socket.recv(&mut [0])?;
    }
    Ok(())
}

fn open(service: Service, family: Family) -> io::Result<Socket> {
    let kind = match service {
        Service::Tcp(_) => Type::STREAM,
        Service::Udp(_) | Service::Ping => Type::DGRAM,
        Service::Raw(..) => Type::RAW,
    };
    let protocol = i32::from(service.protocol(family)).into();
    Socket::new(family.select(Domain::IPV4, Domain::IPV6), kind.nonblocking(), Some(protocol))
}
