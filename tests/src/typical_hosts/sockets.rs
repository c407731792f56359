//! Sends probes in batches, and knows without a time limit which of them are lost.
//!
//! Linux puts each packet that crosses a veth pair or `lo` into a queue of the current CPU. So when a thread that stays on one CPU has
//! received a datagram over `lo`, all of its earlier packets have crossed one more link, however busy the machine is.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netdevice::name_to_index;
use rustix::net::{RecvFlags, recv, recvfrom};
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

/// A probe, as its server sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The machine that has received it.
    pub machine: String,
    /// The service that has received it.
    pub service: Service,
    /// Its source after all NAT.
    pub source: IpAddr,
}

/// What a TCP probe sends after its handshake.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TcpData {
    Nothing,
    /// The number of the probe, so that the server can report its [`Arrival`].
    Number,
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

    /// Empties all queues. Returns the probes that have sent their numbers.
    pub(super) fn receive(&self, machine: &str) -> Vec<(usize, Arrival)> {
        let mut arrivals = Vec::new();
        let mut buffer = [0; 128];
        for (service, socket) in &self.sockets {
            while let Some((length, source)) = receive_one(*service, socket, &mut buffer) {
                if let Some(number) = buffer[..length].last_chunk() {
                    let arrival = Arrival { machine: machine.to_owned(), service: *service, source };
                    arrivals.push((usize::from_be_bytes(*number), arrival));
                }
            }
        }
        arrivals
    }
}

/// Reads the next datagram or connection, and returns the length of its data and its source.
fn receive_one(service: Service, socket: &Socket, buffer: &mut [u8]) -> Option<(usize, IpAddr)> {
    if let Service::Tcp(_) = service {
        // Linux keeps the received data of a connection after its reset.
        let (connection, client) = socket.accept().ok()?;
        let length = recv(&connection, buffer, RecvFlags::DONTWAIT).map_or(0, |(length, _)| length);
        return Some((length, client.as_socket()?.ip()));
    }

    let (length, _, client) = recvfrom(socket, buffer, RecvFlags::empty()).ok()?;
    Some((length, SocketAddr::try_from(client?).ok()?.ip()))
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
pub(super) fn send(probes: &[(usize, &Probe)], data: TcpData) -> io::Result<Vec<Outcome>> {
    let mut this_cpu = CpuSet::new();
    this_cpu.set(sched_getcpu());
    sched_setaffinity(None, &this_cpu)?;
    let mut sockets = Vec::new();
    for (number, probe) in probes {
        sockets.push((probe.service, start(probe, *number)?));
    }
    wait_for_delivery()?;

    if data == TcpData::Number {
        for ((number, _), (_, socket)) in probes.iter().zip(&sockets) {
            if socket.peer_addr().is_ok() {
                socket.send(&number.to_be_bytes())?;
            }
        }
        wait_for_delivery()?;
    }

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
