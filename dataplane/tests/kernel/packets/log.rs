//! Receives the packets that the rules `log group …` send, by netlink (nfnetlink_log).

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use appliance_host::netlink::wire::{Message, NLM_F_REQUEST, Writer, be32, messages};
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, sockopt};

use super::frame::{self, Seen};

/// The group in the rules.
pub(crate) const GROUP: u16 = 7;

/// Netfilter's subsystem for logged packets, and its messages.
const PACKET: u16 = 4 << 8;
const CONFIGURE: u16 = PACKET | 1;
/// Of the subsystem for connection tracking. Without attributes, it deletes all connections.
const DELETE_CONNECTION: u16 = 1 << 8 | 2;
const COMMAND: u16 = 1;
const MODE: u16 = 2;
const BUFFER: u16 = 3;
const THRESHOLD: u16 = 5;
const BIND: u8 = 1;
const COPY_PACKET: u8 = 2;
const ANY_FAMILY: u8 = 0;
/// The attributes of a packet.
const LEAVING: u16 = 5;
const PAYLOAD: u16 = 9;

/// Bytes of each packet that are needed.
const COPIED_BYTES: u32 = 64;
/// The kernel allocates this for each packet.
const MESSAGE_BYTES: u32 = 512;
/// Room for thousands of packets that are not read yet.
const RECEIVE_BYTES: usize = 16 * 1_024 * 1_024;
const TIMEOUT: Duration = Duration::from_secs(10);

/// A packet that reached the end of the last hook.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Logged {
    pub(crate) seen: Seen,
    /// The index of the interface where it leaves. `None` for a packet to a process.
    pub(crate) leaving: Option<u32>,
}

/// The socket that receives logged packets of one network namespace.
pub(crate) struct PacketLog {
    fd: OwnedFd,
    buffer: Vec<u8>,
}

impl PacketLog {
    /// Opens the socket in the network namespace of the calling thread.
    pub(crate) fn open() -> io::Result<PacketLog> {
        let protocol = Some(netlink::NETFILTER);
        let fd = rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            protocol,
        )?;
        rustix::net::bind(&fd, &SocketAddrNetlink::new(0, 0))?;
        sockopt::set_socket_recv_buffer_size_force(&fd, RECEIVE_BYTES)?;
        sockopt::set_socket_timeout(&fd, sockopt::Timeout::Recv, Some(TIMEOUT))?;
        let log = PacketLog { fd, buffer: vec![0; 64 * 1_024] };
        log.configure(COMMAND, &[BIND])?;
        log.configure(MODE, &[&COPIED_BYTES.to_be_bytes()[..], &[COPY_PACKET, 0]].concat())?;
        log.configure(BUFFER, &MESSAGE_BYTES.to_be_bytes())?;
        // The kernel sends each packet at once.
        log.configure(THRESHOLD, &1_u32.to_be_bytes())?;
        Ok(log)
    }

    /// Makes the kernel forget all connections.
    pub(crate) fn forget_connections(&self) -> io::Result<()> {
        let mut request = Writer::default();
        let message = request.message(DELETE_CONNECTION, NLM_F_REQUEST, 1);
        request.nfgen(ANY_FAMILY, 0);
        request.end_message(message);
        rustix::net::send(&self.fd, request.bytes(), SendFlags::empty())?;
        Ok(())
    }

    fn configure(&self, attribute: u16, value: &[u8]) -> io::Result<()> {
        let mut request = Writer::default();
        let message = request.message(CONFIGURE, NLM_F_REQUEST, 1);
        request.nfgen(ANY_FAMILY, GROUP);
        request.attribute(attribute, value);
        request.end_message(message);
        rustix::net::send(&self.fd, request.bytes(), SendFlags::empty())?;
        Ok(())
    }

    /// Receives packets up to the one with the number `last`, which is not returned.
    pub(crate) fn read_until(&mut self, last: u16) -> io::Result<Vec<Logged>> {
        let mut packets = Vec::new();
        loop {
            let (length, _) = rustix::net::recv(&self.fd, &mut self.buffer[..], RecvFlags::empty())?;
            for message in messages(&self.buffer[..length]) {
                match logged(&message) {
                    Some(packet) if packet.seen.id == last => return Ok(packets),
                    packet => packets.extend(packet),
                }
            }
        }
    }
}

fn logged(message: &Message<'_>) -> Option<Logged> {
    let payload = message.attribute(PAYLOAD).filter(|_| message.kind == PACKET)?;
    Some(Logged { seen: frame::read(payload)?, leaving: message.attribute(LEAVING).and_then(be32) })
}
