//! Changes the sets of learned addresses without a transaction. The node sends a datagram to itself, and a rule of `rules` updates the
//! set and then drops the datagram.
//!
//! The data of a datagram is a key, which names a set and an operation, and its source address is the member. It goes to the loopback
//! interface with a priority that only a privileged process can set. The change is complete when the send call returns.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::OnceLock;

use socket2::{Domain, MsgHdr, SockAddr, Socket, Type};

use crate::nft::Family;
use crate::nft::family::nfproto_number;

/// The `SO_PRIORITY` of the datagrams.
pub(super) const PRIORITY: u32 = 0x6170_0020;

/// The key that renews the lease for an address family.
pub(super) const LEASE_KEY: [u8; 8] = [0xff; 8];

/// The number of different first bytes in the other keys. The rules of each are in a chain of their own.
const GROUPS: u64 = 32;

/// The level and the type of the control messages `IP_PKTINFO` and `IPV6_PKTINFO`.
const PACKET_INFO_V4: [i32; 2] = [0, 8];
const PACKET_INFO_V6: [i32; 2] = [41, 50];

/// A change of the sets of one list of patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberUpdate {
    Add { list: u64, address: IpAddr },
    Remove { list: u64, address: IpAddr },
}

/// The key for adding to a set of a list, or else for removing from it.
pub(super) fn key(list: u64, family: Family, adds: bool) -> [u8; 8] {
    let mut key = list.to_le_bytes();
    key[0] = (list % GROUPS) as u8;
    key[1] = 2 * nfproto_number(family) + u8::from(adds);
    key
}

/// Sends the datagrams.
pub(super) struct Updates {
    ipv4: Sender,
    /// IPv6 can be switched on later.
    ipv6: OnceLock<Sender>,
}

/// A socket that sends to itself. So while the rules are missing, no ICMP error goes to a learned address.
struct Sender {
    socket: Socket,
    own: SockAddr,
}

impl Updates {
    /// All threads that use it must be in the network namespace of the calling thread.
    pub(super) fn open() -> io::Result<Updates> {
        Ok(Updates { ipv4: Sender::open(Ipv4Addr::LOCALHOST.into())?, ipv6: OnceLock::new() })
    }

    pub(super) fn apply(&self, updates: &[MemberUpdate]) {
        for update in updates {
            let (MemberUpdate::Add { list, address } | MemberUpdate::Remove { list, address }) = *update;
            let adds = matches!(update, MemberUpdate::Add { .. });
            self.send(key(list, Family::of_address(address), adds), address);
        }
    }

    /// Lets the kernel hold responses for some more time.
    pub(super) fn renew_lease(&self) {
        self.send(LEASE_KEY, Ipv4Addr::LOCALHOST.into());
        self.send(LEASE_KEY, Ipv6Addr::LOCALHOST.into());
    }

    fn send(&self, key: [u8; 8], source: IpAddr) {
        let sender = if source.is_ipv4() { Some(&self.ipv4) } else { self.ipv6() };
        let Some(Sender { socket, own }) = sender else { return };
        let (data, control) = ([IoSlice::new(&key)], with_source(source));
        // The call fails because a rule drops the datagram. The learner finds real losses when it compares the sets.
        let _ = socket.sendmsg(&MsgHdr::new().with_addr(own).with_buffers(&data).with_control(&control), 0);
    }

    fn ipv6(&self) -> Option<&Sender> {
        if self.ipv6.get().is_none() {
            let opened = Sender::open(Ipv6Addr::LOCALHOST.into()).ok()?;
            return Some(self.ipv6.get_or_init(|| opened));
        }
        self.ipv6.get()
    }
}

impl Sender {
    fn open(loopback: IpAddr) -> io::Result<Sender> {
        let address = SocketAddr::new(loopback, 0);
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        socket.set_priority(PRIORITY)?;
        socket.set_nonblocking(true)?;
        socket.set_recv_buffer_size(0)?;
        // This comes first, so that it fails if the loopback interface lacks the address.
        socket.bind(&address.into())?;
        if loopback.is_ipv4() {
            socket.set_ip_transparent_v4(true)?;
        } else {
            socket.set_ip_transparent_v6(true)?;
        }
        Ok(Sender { own: socket.local_addr()?, socket })
    }
}

/// The control message that sets the source address: `struct cmsghdr`, and then `struct in_pktinfo` or `struct in6_pktinfo`.
fn with_source(source: IpAddr) -> Vec<u8> {
    let any_interface = [0; 4];
    let ([level, kind], info) = match source {
        IpAddr::V4(address) => (PACKET_INFO_V4, [any_interface, address.octets(), [0; 4]].concat()),
        IpAddr::V6(address) => (PACKET_INFO_V6, [&address.octets()[..], &any_interface].concat()),
    };
    let length = size_of::<usize>() + 2 * size_of::<i32>() + info.len();
    [&length.to_ne_bytes()[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), &info].concat()
}
