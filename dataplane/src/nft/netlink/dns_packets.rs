//! Receives DNS responses from the kernel in two ways. `Expr::Hold` queues a packet until the node accepts it, and `Expr::Copy` only
//! sends a copy. The numbers are those of `nfnetlink_queue.h` and `nfnetlink_log.h`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use appliance_host::netlink::wire::{NLM_F_ACK, NLM_F_REQUEST, Writer};
use appliance_host::netlink::{Socket, read_waiting, set_receive_buffer};
use rustix::net::SendFlags;
use rustix::net::netlink::NETFILTER;

use crate::nft::netlink::samples;
use crate::nft::ruleset::DNS_QUEUE;

/// Upper limit for the packets that wait for the node. Further ones pass at once.
pub(crate) const HELD_MAX: u32 = 1_024;

/// Room for this number of usual responses.
const BUFFER_BYTES: usize = 2 * 1_024 * 1_024;

/// Datagrams that one call reads, so that a flood does not keep the caller from its other work.
const READ_MAX: usize = 256;

/// The whole packet.
const COPIED_BYTES: u32 = 0xffff;

const QUEUE_PACKET: u16 = 3 << 8;
const QUEUE_CONFIGURE: u16 = 3 << 8 | 2;
/// The verdict also applies to all earlier packets, so none is left behind if its message was lost.
const QUEUE_VERDICTS: u16 = 3 << 8 | 3;

// `NFQA_CFG_*`.
const COMMAND: u16 = 1;
const PARAMETERS: u16 = 2;
const LENGTH: u16 = 3;
const FLAGS_MASK: u16 = 4;
const FLAGS: u16 = 5;
const BIND: u8 = 1;
const COPY_PACKET: u8 = 2;
const FAIL_OPEN: u32 = 1;

// `NFQA_*`.
const HEADER: u16 = 1;
const VERDICT: u16 = 2;
const PAYLOAD: u16 = 10;
const ACCEPT: u32 = 1;

/// `NFULA_CFG_QTHRESH`: the number of packets that the kernel collects.
const LOG_THRESHOLD: u16 = 5;

/// The reader of the packets that wait.
pub(crate) struct HeldPackets(Socket);

impl HeldPackets {
    /// Binds the queue in the network namespace of the calling thread. This fails if another process has it.
    pub(crate) fn open() -> io::Result<HeldPackets> {
        let configure = |request: &mut Writer| {
            request.nfgen(0, DNS_QUEUE);
            request.attribute(COMMAND, &[BIND, 0, 0, 0]);
            request.attribute(PARAMETERS, &[&COPIED_BYTES.to_be_bytes()[..], &[COPY_PACKET]].concat());
            request.attribute(LENGTH, &HELD_MAX.to_be_bytes());
            request.attribute(FLAGS_MASK, &FAIL_OPEN.to_be_bytes());
            request.attribute(FLAGS, &FAIL_OPEN.to_be_bytes());
        };
        open(QUEUE_CONFIGURE, configure).map(HeldPackets)
    }

    /// Calls `each` for the packets that have arrived, from their IP header on, and accepts each afterwards.
    pub(crate) fn read(&mut self, mut each: impl FnMut(&[u8])) {
        let (fd, buffer) = self.0.parts();
        read_waiting(fd, buffer, READ_MAX, |message| {
            if message.kind != QUEUE_PACKET {
                return;
            }
            let Some(id) = message.attribute(HEADER).and_then(<[u8]>::first_chunk::<4>) else { return };
            each(message.attribute(PAYLOAD).unwrap_or_default());
            let mut verdict = Writer::default();
            let open = verdict.message(QUEUE_VERDICTS, NLM_F_REQUEST, 0);
            verdict.nfgen(0, DNS_QUEUE);
            verdict.attribute(VERDICT, &[ACCEPT.to_be_bytes(), *id].concat());
            verdict.end_message(open);
            // After an error, the verdict for the next packet releases this one too.
            let _ = rustix::net::send(fd, verdict.bytes(), SendFlags::empty());
        });
    }
}

impl AsFd for HeldPackets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// The reader of the copies.
pub(crate) struct CopiedPackets(Socket);

impl CopiedPackets {
    /// Binds the group in the network namespace of the calling thread. This fails if another process has it.
    pub(crate) fn open() -> io::Result<CopiedPackets> {
        let configure = |request: &mut Writer| {
            samples::bind(request, DNS_QUEUE, COPIED_BYTES);
            request.attribute(LOG_THRESHOLD, &1_u32.to_be_bytes());
        };
        open(samples::CONFIGURE, configure).map(CopiedPackets)
    }

    /// Calls `each` for the packets that have arrived, from their IP header on.
    pub(crate) fn read(&mut self, mut each: impl FnMut(&[u8])) {
        let (fd, buffer) = self.0.parts();
        read_waiting(fd, buffer, READ_MAX, |message| {
            samples::packet(&message).into_iter().for_each(&mut each)
        });
    }
}

impl AsFd for CopiedPackets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn open(kind: u16, configure: impl FnOnce(&mut Writer)) -> io::Result<Socket> {
    let mut socket = Socket::open(Some(NETFILTER))?;
    set_receive_buffer(&socket, BUFFER_BYTES)?;
    socket.ask(kind, NLM_F_ACK, configure, |_| {})?;
    Ok(socket)
}
