//! Turns the dumps of conntrack into records of allowed flows. Each connection counts once, however often it is listed.
//!
//! A *listing* is one such dump, and a *flow* is all connections from one client to one port of a server. The policy can change between two
//! listings, so a listing has three steps:
//!
//! - [`ConnectionTracker::see`] sums up the connections by flow.
//! - [`ConnectionTracker::decide`] finds the rule of each flow in the policy before the change.
//! - [`ConnectionTracker::record`] writes the flows to the records. It asks the new policy about those that the earlier one denies.
//!
//! A connection is *answered* if its server has replied. A *stranger* is a public address that belongs to no member.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Key, Outcome};
use appliance_dataplane::connections::{Connection, Progress};
use appliance_resources::packet::check::Check;
use appliance_resources::services::is_one_way;

use super::decisions::Decided;
use super::recent::Counts;
use super::records::Records;
use crate::connections::messages::flow_key;

/// What is remembered from one listing to the next.
pub(super) struct ConnectionTracker {
    /// The sorted [`marked_id`] of each connection in the last listing.
    ids: Vec<u32>,
    ids_max: usize,
    /// The rule of each flow with open connections.
    open: BTreeMap<Key, Decided>,
    is_first_listing: bool,
    /// The decision for an open connection that no known policy allows.
    earlier_policy: Arc<Decision>,
}

/// The summary of one listing. The connections themselves can be too many to keep.
#[derive(Default)]
pub(super) struct Listing {
    /// The flows with new, newly answered or open connections.
    flows: BTreeMap<Key, Seen>,
    ids: Vec<u32>,
    /// The number of connections for which there was no room.
    omitted: u32,
    /// Whether an omitted connection may need a rule. A policy that is suggested from the records is then incomplete.
    is_lost: bool,
}

/// What one listing has of a flow.
struct Seen {
    connection: Connection,
    counts: Counts,
    open: u32,
    decided: Option<Decided>,
}

impl Listing {
    /// One connection of each flow that has new ones.
    pub(super) fn new_connections(&self) -> impl Iterator<Item = &Connection> {
        self.flows.values().filter(|seen| seen.counts.connections > 0).map(|seen| &seen.connection)
    }
}

impl ConnectionTracker {
    pub(super) fn new(ids_max: usize) -> ConnectionTracker {
        ConnectionTracker {
            ids: Vec::new(),
            ids_max,
            open: BTreeMap::new(),
            is_first_listing: true,
            earlier_policy: Arc::new(Decision::by(Outcome::Allow, Check::EarlierPolicy)),
        }
    }

    /// Adds one connection to a listing.
    pub(super) fn see(
        &self,
        listing: &mut Listing,
        connection: Connection,
        progress: Progress,
        records: &Records,
    ) {
        let Progress { id, is_related, is_answered, is_open } = progress;
        let key = flow_key(&connection);
        if is_related || key.source.is_loopback() {
            return;
        }

        let is_stranger = records.is_stranger(key.source) || records.is_stranger(key.destination);
        if listing.ids.len() >= self.ids_max {
            listing.omitted += 1;
            listing.is_lost |= is_answered && !is_stranger;
            return;
        }

        // Compare with the last listing, and skip a connection that adds nothing.
        listing.ids.push(marked_id(id, is_answered));
        let was_answered = self.ids.binary_search(&marked_id(id, true)).is_ok();
        let is_new = !was_answered && self.ids.binary_search(&marked_id(id, false)).is_err();
        let is_newly_answered = is_answered && !was_answered;
        let is_open = is_open && is_answered;
        let is_worth_recording = is_new || is_newly_answered || is_open || key.needs_no_answer();
        if !is_worth_recording {
            return;
        }

        if !listing.flows.contains_key(&key) && !records.recent.has_room(listing.flows.len(), is_stranger) {
            listing.omitted += u32::from(is_new);
            listing.is_lost |= is_newly_answered && !is_stranger;
            return;
        }

        let unseen = Seen { connection, counts: Counts::default(), open: 0, decided: None };
        let seen = listing.flows.entry(key).or_insert(unseen);
        seen.counts.connections += u32::from(is_new);
        seen.counts.answered += u32::from(is_newly_answered);
        seen.open += u32::from(is_open);
    }

    /// Finds the rule of each flow. A flow without new connections keeps the rule that has allowed them.
    pub(super) fn decide(
        &self,
        listing: &mut Listing,
        mut policy: impl FnMut(&Connection) -> Option<Decided>,
    ) {
        for (key, seen) in &mut listing.flows {
            seen.decided = match self.open.get(key) {
                Some(known) if seen.counts.connections == 0 => Some(known.clone()),
                _ => policy(&seen.connection),
            };
        }
    }

    /// Adds the flows to the records.
    pub(super) fn record(
        &mut self,
        now: u32,
        listing: Listing,
        mut new_policy: impl FnMut(&Connection) -> Option<Decided>,
        records: &mut Records,
    ) {
        let Listing { flows, ids, omitted, is_lost } = listing;
        self.ids = ids;
        self.ids.sort_unstable();

        if is_lost {
            records.archive.lost = Some(now);
        }
        if omitted > 0 {
            records.recent.omit(now, omitted);
            records.worked.omit(now);
        }

        self.open.clear();
        records.recent.open.clear();
        for (key, mut seen) in flows {
            if seen.counts.answered + seen.open > 0 || key.needs_no_answer() {
                let is_remote_stranger = |end| records.is_stranger(end) && !records.network.is_own(end);
                let is_stranger = is_remote_stranger(key.source) || is_remote_stranger(key.destination);
                records.worked.add(now, &seen.connection, is_stranger);
            }

            let Some(mut decided) = seen.decided.take() else { continue };

            // The kernel has let the connection pass, although the earlier policy denies it. So it began just after the change, or under a
            // still older policy.
            if decided.decision.verdict == Outcome::Deny {
                decided = match new_policy(&seen.connection) {
                    Some(newer) if newer.decision.verdict != Outcome::Deny => newer,
                    _ => Decided { decision: self.earlier_policy.clone(), rule: None, ..decided },
                };
            }
            self.record_flow(now, &seen, decided, records);
        }
        self.is_first_listing = false;
    }

    /// Adds one flow to the recent records and to the archive.
    fn record_flow(&mut self, now: u32, seen: &Seen, decided: Decided, records: &mut Records) {
        let key = flow_key(&seen.connection);
        let row = records.row(key, decided.direction, decided.decision.clone());
        let archived = records.as_rules_see(&row, seen.connection.final_server);
        let is_archived = records.archive.answered(now, &archived).is_some();

        if self.is_first_listing && is_archived {
            // The previous process has counted the connections that are still in the kernel.
            records.recent.add(now, &row, seen.counts);
        } else if seen.counts.connections + seen.counts.answered > 0 {
            records.add_as(now, &row, &archived, seen.counts);
        } else if is_archived || is_one_way(key.protocol, key.port) {
            // The flow has nothing new to count. Empty counts tell the archive that it is still in use.
            records.archive.add(now, &archived, Counts::default());
        }

        if seen.open > 0 {
            if let Some(rule) = decided.rule {
                let new_packets = 0;
                records.archive.matched(now, rule, new_packets);
            }
            records.recent.open.insert(row, seen.open);
            self.open.insert(key, decided);
        }
    }
}

/// The id of a connection, whose lowest bit says whether it was answered. So a connection needs only four bytes.
fn marked_id(id: u32, is_answered: bool) -> u32 {
    id & !1 | u32::from(is_answered)
}

#[cfg(test)]
mod tests {
    use appliance_resources::packet::TCP;

    use super::*;
    use crate::traffic::testing::{NOW, decided, empty_records, flows, traffic};

    const OPEN: Progress = Progress { id: 2, is_related: false, is_answered: true, is_open: true };

    struct Host {
        tracker: ConnectionTracker,
        records: Records,
    }

    impl Host {
        fn new(ids_max: usize) -> Host {
            Host { tracker: ConnectionTracker::new(ids_max), records: empty_records() }
        }

        fn list(&mut self, connections: &[Progress]) {
            self.list_at_change(connections, Outcome::Allow, Outcome::Allow);
        }

        /// Lists connections of one flow, for which the old and the new policy have these verdicts.
        fn list_at_change(&mut self, connections: &[Progress], old: Outcome, new: Outcome) {
            let mut listing = Listing::default();
            for progress in connections {
                let connection = Connection::to_port([10, 0, 0, 9].into(), [10, 0, 0, 1].into(), TCP, 80);
                self.tracker.see(&mut listing, connection, *progress, &self.records);
            }
            self.tracker.decide(&mut listing, |_| decided(old, "old"));
            self.tracker.record(NOW, listing, |_| decided(new, "new"), &mut self.records);
        }
    }

    #[test]
    fn connection_and_its_answer_count_once() {
        let mut host = Host::new(10);
        let mut counts_after = |connections: &[Progress]| {
            host.list(connections);
            let flow = &traffic(&host.records).flows[0];
            (flow.count, flow.answered, flow.open)
        };
        assert_eq!(counts_after(&[Progress { is_answered: false, ..OPEN }]), (1, 0, 0));
        assert_eq!(counts_after(&[OPEN]), (1, 1, 1));
        assert_eq!(counts_after(&[OPEN, Progress { id: 4, is_related: true, ..OPEN }]), (1, 1, 1));
        assert_eq!(counts_after(&[]), (1, 1, 0));
    }

    #[test]
    fn connection_at_a_change_belongs_to_the_policy_that_allows_it() {
        for (old, new, name) in [
            (Outcome::Allow, Outcome::Deny, "old"),
            (Outcome::Deny, Outcome::Allow, "new"),
            (Outcome::Deny, Outcome::Deny, "an earlier policy"),
        ] {
            let mut host = Host::new(10);
            host.list_at_change(&[OPEN], old, new);
            host.list_at_change(&[OPEN], Outcome::Deny, Outcome::Deny);
            assert_eq!(flows(&host.records), [format!("80 Incoming Allow by {name}: 1")]);
        }
    }

    #[test]
    fn restart_does_not_archive_a_connection_again() {
        let mut host = Host::new(10);
        host.list(&[OPEN]);
        host.tracker = ConnectionTracker::new(10);
        host.list(&[OPEN]);
        assert_eq!(host.records.archive.observation(NOW, NOW).flows[0].answered, 1);
    }

    #[test]
    fn connections_beyond_the_limit_make_the_observation_incomplete() {
        let mut host = Host::new(1);
        host.list(&[OPEN, Progress { id: 4, ..OPEN }]);
        assert_eq!(traffic(&host.records).omitted, 1);
        assert!(host.records.archive.observation(NOW, NOW).incomplete);
    }
}
