//! Limits on pending connections: accepted, but not authenticated yet.
//!
//! A new connection is never refused. When there are too many, the oldest pending connection of one source is closed
//! instead. So a client that opens thousands of connections replaces its own, and clients at other addresses get in.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    convert::Infallible,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
};

use tokio::sync::oneshot;

use crate::panics::lock;

/// How many connections may be pending at once.
#[derive(Clone, Copy, Debug)]
pub struct PendingLimits {
    /// From all sources together. When it is reached, the source with the most pending connections loses its oldest.
    pub total: usize,
    /// From one source. When it is reached, this source loses its oldest. Hosts behind one NAT address share a source,
    /// so it must be large enough for all of them to reconnect at once.
    pub per_source: usize,
}

/// The pending connections of one listener. Clones share them.
#[derive(Clone, Debug)]
pub struct PendingConnections {
    limits: PendingLimits,
    table: Arc<Mutex<Table>>,
}

/// One pending connection. Drop it when the client has authenticated or the connection has ended.
#[derive(Debug)]
pub struct PendingConnection {
    source: IpAddr,
    id: u64,
    evicted: oneshot::Receiver<Infallible>,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    /// Connections by source and id; a smaller id is older. Dropping the sender closes the connection.
    sources: BTreeMap<IpAddr, BTreeMap<u64, oneshot::Sender<Infallible>>>,
    total: usize,
    next_id: u64,
}

impl PendingConnections {
    /// Creates an empty table with these limits.
    pub fn new(limits: PendingLimits) -> PendingConnections {
        PendingConnections { limits, table: Arc::default() }
    }

    /// Adds a connection from this address. If that exceeds a limit, [`PendingConnection::evicted`] of another one
    /// returns.
    pub fn add(&self, address: IpAddr) -> PendingConnection {
        let source = source(address);
        let mut table = lock(&self.table);
        if table.sources.get(&source).is_some_and(|pending| pending.len() >= self.limits.per_source) {
            table.evict_oldest(source);
        } else if table.total >= self.limits.total
            && let Some(largest) = table.largest_source()
        {
            table.evict_oldest(largest);
        }
        let id = table.next_id;
        table.next_id += 1;
        table.total += 1;
        let (sender, evicted) = oneshot::channel();
        table.sources.entry(source).or_default().insert(id, sender);
        PendingConnection { source, id, evicted, table: self.table.clone() }
    }
}

impl PendingConnection {
    /// Returns when a newer connection needs the place of this one. The caller then closes the connection.
    pub async fn evicted(&mut self) {
        // Nothing is ever sent. The channel closes when the table drops the sender.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for PendingConnection {
    fn drop(&mut self) {
        lock(&self.table).remove(self.source, self.id);
    }
}

impl Table {
    /// The source with the most pending connections; among equals, the one with the oldest connection.
    fn largest_source(&self) -> Option<IpAddr> {
        let size = |pending: &BTreeMap<u64, _>| (pending.len(), Reverse(pending.keys().next().copied()));
        self.sources.iter().max_by_key(|(_, pending)| size(pending)).map(|(source, _)| *source)
    }

    fn evict_oldest(&mut self, source: IpAddr) {
        let oldest = self.sources.get(&source).and_then(|pending| pending.keys().next().copied());
        if let Some(id) = oldest {
            self.remove(source, id);
        }
    }

    /// Does nothing for a connection that was evicted before.
    fn remove(&mut self, source: IpAddr, id: u64) {
        if let Some(pending) = self.sources.get_mut(&source)
            && pending.remove(&id).is_some()
        {
            self.total -= 1;
            if pending.is_empty() {
                self.sources.remove(&source);
            }
        }
    }
}

/// The *source* under which a client is counted: its IPv4 address, or the /64 network of its IPv6 address. One IPv6 host can use every
/// address of its /64.
fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    const LIMITS: PendingLimits = PendingLimits { total: 8, per_source: 4 };

    fn is_evicted(connection: &mut PendingConnection) -> bool {
        connection.evicted.try_recv() == Err(TryRecvError::Closed)
    }

    /// Adds `count` connections from `address`.
    fn add(pending: &PendingConnections, address: &str, count: usize) -> Vec<PendingConnection> {
        (0..count).map(|_| pending.add(address.parse().unwrap())).collect()
    }

    fn evicted(connections: &mut [PendingConnection]) -> Vec<bool> {
        connections.iter_mut().map(is_evicted).collect()
    }

    #[test]
    fn source_over_its_limit_loses_its_oldest_connection() {
        let pending = PendingConnections::new(LIMITS);
        let mut other = add(&pending, "10.0.0.2", 1);
        let mut flood = add(&pending, "10.0.0.1", 6);
        assert_eq!(evicted(&mut flood), [true, true, false, false, false, false]);
        assert_eq!(evicted(&mut other), [false]);
    }

    #[test]
    fn total_limit_evicts_from_the_largest_source() {
        let pending = PendingConnections::new(LIMITS);
        let mut small = add(&pending, "10.0.0.1", 1);
        let mut large = add(&pending, "10.0.0.2", 4);
        let mut medium = add(&pending, "10.0.0.3", 3);
        let mut new = add(&pending, "10.0.0.4", 1);
        assert_eq!(evicted(&mut small), [false]);
        assert_eq!(evicted(&mut large), [true, false, false, false]);
        assert_eq!(evicted(&mut medium), [false, false, false]);
        assert_eq!(evicted(&mut new), [false]);
    }

    #[test]
    fn among_equal_sources_the_oldest_connection_is_evicted() {
        let pending = PendingConnections::new(LIMITS);
        let mut connections: Vec<_> =
            (1..=9).rev().flat_map(|host| add(&pending, &format!("10.0.0.{host}"), 1)).collect();
        assert_eq!(evicted(&mut connections), [true, false, false, false, false, false, false, false, false]);
    }

    #[test]
    fn ended_connections_leave_nothing_behind() {
        let pending = PendingConnections::new(LIMITS);
        for host in 0..100 {
            // More than fit: the evicted ones must not count twice when they are dropped.
            drop(add(&pending, &format!("10.0.0.{host}"), 2 * LIMITS.per_source));
        }
        let table = lock(&pending.table);
        assert_eq!((table.total, table.sources.len()), (0, 0));
    }

    #[test]
    fn ipv6_hosts_of_one_64_network_are_one_source() {
        let same = |one: &str, other: &str| source(one.parse().unwrap()) == source(other.parse().unwrap());
        assert!(same("2001:db8:0:1::1", "2001:db8:0:1:ffff::2"));
        assert!(!same("2001:db8:0:1::1", "2001:db8:0:2::1"));
        assert!(same("::ffff:10.0.0.1", "10.0.0.1"));
        assert!(!same("::ffff:10.0.0.1", "::ffff:10.0.0.2"));
    }
}
