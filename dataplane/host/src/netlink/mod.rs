//! Netlink sockets, for requests to the kernel and for its announcements. [`wire`] reads and writes the messages.

pub mod wire;

use std::io;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, sockopt};
use tokio::io::unix::AsyncFd;

use self::wire::{
    Message, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, Writer, messages,
};

/// Time limit for a response. The kernel responds before the send call returns, so a longer wait is useless.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the receive buffer. A part of a listing has up to 32 KiB, and an error contains the refused message of up to 64 KiB.
pub const RECEIVE_BYTES: usize = 128 * 1_024;

/// A socket for requests.
pub struct Socket {
    fd: OwnedFd,
    protocol: Option<Protocol>,
    sequence: u32,
    buffer: Vec<u8>,
}

/// A netlink socket in the network namespace of the calling thread, listening to `groups`.
pub fn socket(protocol: Option<Protocol>, groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | if groups == 0 { SocketFlags::empty() } else { SocketFlags::NONBLOCK };
    let fd = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    rustix::net::bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    Ok(fd)
}

impl Socket {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open(protocol: Option<Protocol>) -> io::Result<Socket> {
        let fd = socket(protocol, 0)?;
        sockopt::set_socket_timeout(&fd, sockopt::Timeout::Recv, Some(ANSWER_TIMEOUT))?;
        Ok(Socket { fd, protocol, sequence: 1, buffer: vec![0; RECEIVE_BYTES] })
    }

    /// Sends a request whose payload `body` writes, and calls `each` for every response. Returns false if the data changed during a listing
    /// (a netlink dump), which may then be inconsistent.
    pub fn ask(
        &mut self,
        kind: u16,
        flags: u16,
        body: impl FnOnce(&mut Writer),
        mut each: impl FnMut(Message<'_>),
    ) -> io::Result<bool> {
        self.ask_until(kind, flags, body, |answer| {
            each(answer);
            ControlFlow::Continue(())
        })
    }

    /// The same, but `each` can end a listing early. The kernel ends a listing only when its socket is closed, so a new socket then
    /// replaces this one. It belongs to the network namespace of the calling thread.
    pub fn ask_until(
        &mut self,
        kind: u16,
        flags: u16,
        body: impl FnOnce(&mut Writer),
        mut each: impl FnMut(Message<'_>) -> ControlFlow<()>,
    ) -> io::Result<bool> {
        let sequence = self.request(kind, flags, body)?;
        let is_listing = flags & NLM_F_DUMP != 0;

        let mut failed = None;
        let mut consistent = true;
        let mut is_ended_early = false;

        // Handles one message, and returns whether it is the last response to this request.
        let mut handle = |answer: Message<'_>| {
            if answer.sequence != sequence || is_ended_early {
                return false;
            }
            consistent &= answer.flags & NLM_F_DUMP_INTR == 0;
            let is_last = !is_listing || matches!(answer.kind, NLMSG_ERROR | NLMSG_DONE);
            match answer.kind {
                // A listing that fails after its first part has the error in its last message.
                NLMSG_ERROR | NLMSG_DONE => failed = answer.errno().filter(|errno| *errno > 0),
                _ => is_ended_early = each(answer).is_break(),
            }
            is_last || is_ended_early
        };
        while !self.receive(&mut handle)? {}

        if is_ended_early {
            *self = Socket::open(self.protocol)?;
        }
        failed.map_or(Ok(consistent), |errno| Err(io::Error::from_raw_os_error(errno)))
    }

    /// Requests a listing, and returns its first `count` payloads.
    pub fn list_first(mut self, kind: u16, header: &[u8], count: usize) -> io::Result<Vec<Vec<u8>>> {
        let mut payloads = Vec::new();
        let each = |answer: Message<'_>| {
            payloads.push(answer.payload.to_vec());
            if payloads.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };

        self.ask_until(kind, NLM_F_DUMP, |request| request.raw(header), each)?;
        Ok(payloads)
    }

    /// Sends a request, and returns its sequence number.
    fn request(&mut self, kind: u16, flags: u16, body: impl FnOnce(&mut Writer)) -> io::Result<u32> {
        let sequence = self.sequence;
        self.sequence = sequence.wrapping_add(1);
        let mut request = Writer::default();
        let message = request.message(kind, NLM_F_REQUEST | flags, sequence);
        body(&mut request);
        request.end_message(message);
        self.send(request.bytes())?;
        Ok(sequence)
    }

    /// The sequence number with which the next request or batch must begin.
    pub fn next_sequence(&self) -> u32 {
        self.sequence
    }

    /// Sends messages whose sequence numbers end with `last`. The caller receives the answers.
    pub fn send_batch(&mut self, bytes: &[u8], last: u32) -> io::Result<()> {
        self.sequence = last.wrapping_add(1);
        self.send(bytes)
    }

    /// The descriptor and the receive buffer, for [`read_waiting`].
    pub fn parts(&mut self) -> (&OwnedFd, &mut [u8]) {
        (&self.fd, &mut self.buffer)
    }

    /// Sends a batch with one call, as the kernel requires. The socket's buffer must be large enough.
    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        // The kernel's own overhead counts too.
        let wanted = bytes.len() * 2;
        if sockopt::socket_send_buffer_size(&self.fd)? < wanted {
            sockopt::set_socket_send_buffer_size_force(&self.fd, wanted)?;
        }
        let sent = rustix::net::send(&self.fd, bytes, SendFlags::empty())?;
        if sent == bytes.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
    }

    /// Receives one datagram and calls `handle` for its messages, which returns true for the last answer. Returns whether
    /// the last answer has arrived. Datagrams of other processes are ignored.
    pub fn receive(&mut self, mut handle: impl FnMut(Message<'_>) -> bool) -> io::Result<bool> {
        let (_, length, from) = rustix::net::recvfrom(&self.fd, &mut self.buffer[..], RecvFlags::empty())?;
        if !from_kernel(from.as_ref()) {
            return Ok(false);
        }
        let received = self.buffer.get(..length).unwrap_or(&self.buffer);
        let mut done = false;
        for message in messages(received) {
            done |= handle(message);
        }
        Ok(done)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Enlarges the buffer of a socket. Without the privilege, it gets the size that the system allows.
pub fn set_receive_buffer(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    let forced = sockopt::set_socket_recv_buffer_size_force(socket, bytes);
    Ok(forced.or_else(|_| sockopt::set_socket_recv_buffer_size(socket, bytes))?)
}

/// Reads at most `datagrams` datagrams without waiting, and calls `each` for their messages. Returns whether messages were lost, usually
/// because the socket's buffer overflowed.
pub fn read_waiting(
    socket: &OwnedFd,
    buffer: &mut [u8],
    datagrams: usize,
    mut each: impl FnMut(Message<'_>),
) -> bool {
    let mut lost = false;
    for _ in 0..datagrams {
        match rustix::net::recvfrom(socket, &mut *buffer, RecvFlags::DONTWAIT) {
            Ok((_, length, from)) if from_kernel(from.as_ref()) => {
                messages(buffer.get(..length).unwrap_or_default()).for_each(&mut each);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::NOBUFS) => lost = true,
            Err(error) => return lost || error != Errno::AGAIN,
        }
    }
    lost
}

/// Makes a socket asynchronous.
#[expect(
    deprecated,
    reason = "the replacement is unsafe; nothing closes this socket, because `AsyncFd` owns it"
)]
pub fn async_socket(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::new(fd)
}

/// Whether a datagram is from the kernel.
pub fn from_kernel(from: Option<&rustix::net::SocketAddrAny>) -> bool {
    from.and_then(|from| SocketAddrNetlink::try_from(from.clone()).ok()).is_some_and(|from| from.pid() == 0)
}
