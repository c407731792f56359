//! What this host knows about DNS names now. The reconciler writes it; records of traffic, traces and metrics read it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use appliance_resources::packet::Packet;
use appliance_resources::rule::domain::AddressNames;
use tokio::time::Instant;

use crate::dns::book::Book;

/// The addresses of the names that the host follows.
pub(crate) type Followed = BTreeMap<String, BTreeSet<IpAddr>>;

/// The learned and the followed addresses. Clones share the content.
#[derive(Clone)]
pub struct Names {
    book: Arc<Mutex<Book>>,
    followed: Arc<Mutex<Followed>>,
    start: Instant,
}

impl Default for Names {
    fn default() -> Names {
        Names { book: Arc::default(), followed: Arc::default(), start: Instant::now() }
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Names")
    }
}

impl Names {
    /// The names by which the rules know a client and a server.
    pub fn of(&self, client: IpAddr, server: IpAddr) -> AddressNames {
        let followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        let of_client = followed.iter().filter(|(_, addresses)| addresses.contains(&client));
        AddressNames {
            source: of_client.map(|(name, _)| name.clone()).collect(),
            destination: self.book().names(server, self.now()),
        }
    }

    /// Gives packets the names of their addresses.
    pub fn add_to(&self, packets: &mut [Packet]) {
        for packet in packets {
            packet.names = self.of(packet.source.ip(), packet.final_destination().ip());
        }
    }

    /// The names that have probably led a program to this server, the latest first.
    pub fn causes(&self, server: IpAddr) -> Vec<Arc<str>> {
        self.book().causes(server, self.now())
    }

    /// The addresses of the names in incoming rules.
    pub fn followed(&self) -> BTreeMap<String, BTreeSet<IpAddr>> {
        self.followed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of addresses that outgoing rules admit by name.
    pub fn learned(&self) -> usize {
        self.book().len()
    }

    /// The number of addresses that were removed before their end because of a limit.
    pub fn displaced(&self) -> u64 {
        self.book().displaced
    }

    /// Forgets the learned addresses, because no rule has a pattern any more.
    pub(crate) fn forget_lists(&self) {
        self.book().set_lists(&[], self.now());
    }

    pub(super) fn set_followed(&self, followed: Followed) {
        *self.followed.lock().unwrap_or_else(PoisonError::into_inner) = followed;
    }

    pub(super) fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time of the book.
    pub(super) fn now(&self) -> u32 {
        self.start.elapsed().as_secs().try_into().unwrap_or(u32::MAX)
    }
}
