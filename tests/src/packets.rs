//! Sends real packets, and checks whether there is an answer.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};

use crate::eventually::TIMEOUT;
use crate::netns::Namespace;
use crate::process;

/// The time limit of an attempt. A local network answers in less than a millisecond. But a lost packet or a lost ARP
/// request is repeated only after one second.
pub const ATTEMPT: Duration = Duration::from_millis(1_200);

const PAYLOAD: &[u8] = b"request";

/// TCP and UDP echo servers in a namespace, for IPv4 and IPv6. Their ports are free again after the drop.
pub struct Listeners {
    stop: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Listeners {
    /// Listens on all `ports`.
    ///
    /// # Panics
    /// If a port is in use.
    #[must_use]
    pub fn new(namespace: &Namespace, ports: &[u16]) -> Listeners {
        let (stop, stopped) = UnixStream::pair().expect("a pair of sockets");
        let servers: Vec<EchoServer> =
            namespace.inside(|| ports.iter().copied().map(EchoServer::bind).collect());

        let thread = process::spawn_urgent_thread(move || serve(&servers, &stopped));
        Listeners { stop, thread: Some(thread) }
    }
}

impl Drop for Listeners {
    fn drop(&mut self) {
        let _ = self.stop.shutdown(Shutdown::Both);

        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A request that [`Listeners`] or the kernel answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// A new TCP connection to this port, with data in both directions.
    Tcp(u16),
    /// A UDP datagram to this port.
    Udp(u16),
    /// A ping.
    Ping,
}

/// Whether a request is answered within the time limit.
#[must_use]
pub fn is_answered(from: &Namespace, to: IpAddr, request: Request, limit: Duration) -> bool {
    match request {
        Request::Tcp(port) => from.inside(|| tcp_here(SocketAddr::new(to, port), limit).is_ok()),
        Request::Udp(port) => from.inside(|| udp_here(SocketAddr::new(to, port), limit).is_ok()),
        Request::Ping => {
            let (to, limit) = (to.to_string(), limit.as_secs_f32().to_string());
            let output = from.command("ping").args(["-c", "1", "-W", &limit, "-q", &to]).output();
            output.is_ok_and(|output| output.status.success())
        }
    }
}

/// The same for a request that must be answered, however long the echo server waits for the CPU. A TCP handshake still has only
/// [`ATTEMPT`]: it needs no process, and with more time the kernel's retransmissions would hide a dropped packet.
#[must_use]
pub fn is_eventually_answered(from: &Namespace, to: IpAddr, request: Request) -> bool {
    let Request::Tcp(port) = request else { return is_answered(from, to, request, TIMEOUT) };
    let Ok(mut stream) = open(from, to, port) else { return false };

    stream.set_read_timeout(Some(TIMEOUT)).is_ok() && carries_data(&mut stream)
}

/// Whether a new TCP connection can carry data in both directions.
#[must_use]
pub fn tcp(from: &Namespace, to: IpAddr, port: u16) -> bool {
    is_answered(from, to, Request::Tcp(port), ATTEMPT)
}

/// Whether a UDP datagram is answered.
#[must_use]
pub fn udp(from: &Namespace, to: IpAddr, port: u16) -> bool {
    is_answered(from, to, Request::Udp(port), ATTEMPT)
}

/// Whether a ping is answered.
#[must_use]
pub fn ping(from: &Namespace, to: IpAddr) -> bool {
    is_answered(from, to, Request::Ping, ATTEMPT)
}

/// Opens a TCP connection that remains open, to check how policy changes affect it.
///
/// # Errors
/// If the connection cannot be opened.
pub fn open(from: &Namespace, to: IpAddr, port: u16) -> io::Result<TcpStream> {
    from.inside(|| {
        let stream = TcpStream::connect_timeout(&SocketAddr::new(to, port), ATTEMPT)?;
        stream.set_read_timeout(Some(ATTEMPT))?;
        Ok(stream)
    })
}

/// Whether an open connection still carries data in both directions.
#[must_use]
pub fn carries_data(stream: &mut TcpStream) -> bool {
    exchange(stream).is_ok()
}

fn tcp_here(to: SocketAddr, limit: Duration) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&to, limit)?;
    stream.set_read_timeout(Some(limit))?;
    exchange(&mut stream)
}

fn exchange(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(PAYLOAD)?;
    let mut answer = [0; PAYLOAD.len()];
    stream.read_exact(&mut answer)
}

fn udp_here(to: SocketAddr, limit: Duration) -> io::Result<()> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_read_timeout(Some(limit))?;
    socket.connect(to)?;
    socket.send(PAYLOAD)?;
    socket.recv(&mut [0; PAYLOAD.len()]).map(drop)
}

/// The two sockets of one port.
struct EchoServer {
    tcp: TcpListener,
    udp: UdpSocket,
}

impl EchoServer {
    fn bind(port: u16) -> EchoServer {
        // On Linux, a socket that is bound to `::` serves IPv4 too.
        let any = (Ipv6Addr::UNSPECIFIED, port);
        let tcp = TcpListener::bind(any).expect("listen on a TCP port");
        let udp = UdpSocket::bind(any).expect("bind a UDP port");

        tcp.set_nonblocking(true).expect("set a listener non-blocking");
        udp.set_nonblocking(true).expect("set a socket non-blocking");
        EchoServer { tcp, udp }
    }

    fn poll_fds(&self) -> [PollFd<'_>; 2] {
        [PollFd::new(&self.tcp, PollFlags::IN), PollFd::new(&self.udp, PollFlags::IN)]
    }

    /// Answers the next connection and the next datagram, if they have arrived.
    fn answer(&self) {
        if let Ok((stream, _)) = self.tcp.accept() {
            thread::spawn(move || echo_stream(stream));
        }

        let mut buffer = [0; 512];
        if let Ok((read, from)) = self.udp.recv_from(&mut buffer) {
            let _ = self.udp.send_to(&buffer[..read], from);
        }
    }
}

/// Answers clients until the other end of `stopped` is shut down.
fn serve(servers: &[EchoServer], stopped: &UnixStream) {
    let is_ready = |socket: &PollFd<'_>| !socket.revents().is_empty();
    let mut sockets = vec![PollFd::new(stopped, PollFlags::IN)];
    sockets.extend(servers.iter().flat_map(EchoServer::poll_fds));

    while !is_ready(&sockets[0]) {
        rustix::io::retry_on_intr(|| poll(&mut sockets, None)).expect("wait for a client");

        for (server, pair) in servers.iter().zip(sockets[1..].chunks(2)) {
            if pair.iter().any(is_ready) {
                server.answer();
            }
        }
    }
}

fn echo_stream(mut stream: TcpStream) {
    let _ = stream.set_nonblocking(false);
    let mut buffer = [0; 512];
    while let Ok(read @ 1..) = stream.read(&mut buffer) {
        if stream.write_all(&buffer[..read]).is_err() {
            return;
        }
    }
}
