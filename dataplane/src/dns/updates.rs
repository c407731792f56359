//! Changes the sets of learned addresses by datagrams. `rules` has the rules that read them and then drop them.
//!
//! A datagram has a key of 8 bytes, which names a set and an operation, and then the member. It goes to the loopback interface with a
//! priority that only a privileged process can set. The change is complete when the send call returns.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

use crate::nft::Family;

/// The `SO_PRIORITY` of the datagrams.
pub(super) const PRIORITY: u32 = 0x6170_0020;

/// The key that renews the lease for an address family.
pub(super) const LEASE_KEY: [u8; 8] = [0xff; 8];

/// The number of different first bytes in the other keys. The rules of each are in a chain of their own.
const GROUPS: u64 = 32;

/// A change of the sets of one list of patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Update {
    Add { list: u64, address: IpAddr },
    Remove { list: u64, address: IpAddr },
}

/// The key for adding to a set of a list, or else for removing from it.
pub(super) fn key(list: u64, family: Family, adds: bool) -> [u8; 8] {
    let mut key = list.to_le_bytes();
    key[0] = (list % GROUPS) as u8;
    key[1] = 2 * family.number() + u8::from(adds);
    key
}

/// Sends the datagrams.
pub(super) struct Updates(Socket);

impl Updates {
    /// Opens the socket in the network namespace of the calling thread.
    pub(super) fn open() -> io::Result<Updates> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        socket.set_priority(PRIORITY)?;
        socket.set_nonblocking(true)?;
        // While the rules are missing, the datagrams reach only this socket, which has no room for them.
        socket.set_recv_buffer_size(0)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        socket.connect(&socket.local_addr()?)?;
        Ok(Updates(socket))
    }

    pub(super) fn apply(&self, updates: &[Update]) {
        for update in updates {
            let (Update::Add { list, address } | Update::Remove { list, address }) = *update;
            let adds = matches!(update, Update::Add { .. });
            match address {
                IpAddr::V4(address) => self.send(key(list, Family::V4, adds), &address.octets()),
                IpAddr::V6(address) => self.send(key(list, Family::V6, adds), &address.octets()),
            }
        }
    }

    /// Lets the kernel hold responses for some more time.
    pub(super) fn renew_lease(&self) {
        for family in Family::ALL {
            self.send(LEASE_KEY, &[family.number()]);
        }
    }

    fn send(&self, key: [u8; 8], member: &[u8]) {
        // The call fails because a rule drops the datagram. The learner finds real losses when it compares the sets.
        let _ = self.0.send(&[&key, member].concat());
    }
}
