//! Keeps track of the connections that other nodes have opened to this one.
//!
//! Each node has at most one connection for each purpose: raft messages, a snapshot, or following as a replica. A new connection replaces
//! the last one of the same node and purpose, which may be broken although no error has shown that yet.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use tokio::{sync::oneshot, time::Instant};

use super::wire::{hello::Purpose, rejection::Rejection};

/// Snapshots received at once. Each one writes a whole state to disk.
const SNAPSHOTS_MAX: usize = 2;

/// Returns an error when a newer connection replaces this one. Dropping it marks the connection as ended.
pub(crate) type Replaced = oneshot::Receiver<Infallible>;

/// The connections of all members.
#[derive(Debug, Default)]
pub(crate) struct AcceptedConnections {
    members: BTreeMap<u64, MemberConnections>,
}

#[derive(Debug, Default)]
struct MemberConnections {
    raft: Slot,
    snapshot: Slot,
    follow: Slot,
}

/// The connection for one purpose, if there is one, and when it began. Dropping the sender ends the connection.
#[derive(Debug, Default)]
struct Slot(Option<(oneshot::Sender<Infallible>, Instant)>);

impl Slot {
    /// Ends the connection in this slot, and makes room for a new one.
    fn replace(&mut self) -> Replaced {
        let (sender, replaced) = oneshot::channel();
        self.0 = Some((sender, Instant::now()));
        replaced
    }

    fn is_open(&self) -> bool {
        self.age().is_some()
    }

    /// How long the connection has been open.
    fn age(&self) -> Option<Duration> {
        self.0.as_ref().filter(|(sender, _)| !sender.is_closed()).map(|(_, since)| since.elapsed())
    }
}

impl AcceptedConnections {
    /// Adds a connection, unless too many snapshots are being received.
    pub(crate) fn add(&mut self, member: u64, purpose: Purpose) -> Result<Replaced, Rejection> {
        let others = self.members.iter().filter(|(id, _)| **id != member);
        let snapshots = others.filter(|(_, connections)| connections.snapshot.is_open()).count();
        if purpose == Purpose::Snapshot && snapshots >= SNAPSHOTS_MAX {
            return Err(Rejection::Busy);
        }
        let connections = self.members.entry(member).or_default();
        Ok(match purpose {
            Purpose::Raft => connections.raft.replace(),
            Purpose::Snapshot => connections.snapshot.replace(),
            Purpose::Follow { .. } => connections.follow.replace(),
            // A probe ends at once, so it needs no slot.
            Purpose::Probe => Slot::default().replace(),
        })
    }

    /// Whether the member has a connection for raft messages.
    pub(crate) fn has_raft(&self, member: u64) -> bool {
        self.raft_age(member).is_some()
    }

    /// How long the member has had a connection for raft messages.
    pub(crate) fn raft_age(&self, member: u64) -> Option<Duration> {
        self.members.get(&member)?.raft.age()
    }

    /// Whether the node is a replica that follows this member.
    pub(crate) fn is_followed_by(&self, replica: u64) -> bool {
        self.members.get(&replica).is_some_and(|connections| connections.follow.is_open())
    }

    /// Ends the connections of a member that was removed from the cluster.
    pub(crate) fn remove(&mut self, member: u64) {
        self.members.remove(&member);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn add(accepted: &mut AcceptedConnections, member: u64, purpose: Purpose) -> Replaced {
        accepted.add(member, purpose).unwrap()
    }

    fn is_replaced(connection: &mut Replaced) -> bool {
        connection.try_recv() == Err(TryRecvError::Closed)
    }

    #[test]
    fn new_connection_replaces_the_last_one_of_its_purpose() {
        let mut accepted = AcceptedConnections::default();
        let mut first = add(&mut accepted, 1, Purpose::Raft);
        let mut snapshot = add(&mut accepted, 1, Purpose::Snapshot);
        assert!(!is_replaced(&mut first));
        let mut second = add(&mut accepted, 1, Purpose::Raft);
        assert!(is_replaced(&mut first));
        drop(first);
        assert!(accepted.has_raft(1), "the second one is open");
        assert!(!is_replaced(&mut second) && !is_replaced(&mut snapshot));
        drop(second);
        assert!(!accepted.has_raft(1));
    }

    #[test]
    fn number_of_snapshots_is_limited() {
        let mut accepted = AcceptedConnections::default();
        let mut snapshots: Vec<Replaced> =
            (1..=SNAPSHOTS_MAX as u64).map(|member| add(&mut accepted, member, Purpose::Snapshot)).collect();
        assert_eq!(accepted.add(9, Purpose::Snapshot).unwrap_err(), Rejection::Busy);
        snapshots[0] = add(&mut accepted, 1, Purpose::Snapshot);
        assert_eq!(accepted.add(9, Purpose::Snapshot).unwrap_err(), Rejection::Busy);
        snapshots.remove(0);
        let _ninth = add(&mut accepted, 9, Purpose::Snapshot);
        assert_eq!(accepted.add(1, Purpose::Snapshot).unwrap_err(), Rejection::Busy);
        accepted.remove(9);
        add(&mut accepted, 1, Purpose::Snapshot);
    }
}
