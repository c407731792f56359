//! All records of this host's traffic. Whatever the recorder sees of a flow is added here, and goes to each record that needs it: the last
//! hour, the archive of the last weeks, the drops of the open trial, and the log.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Direction, Filter, HostTraffic, Key, Outcome, is_public};
use appliance_dataplane::dns::Names;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::{TCP, WITH_PORTS};
use tokio::sync::watch;

use super::archive::Archive;
use super::recent::{Counts, Recent};
use super::row::Row;
use super::scans::Known;
use super::trial_drops::TrialDrops;
use super::worked::Worked;

/// The records of this host. Times are seconds on the recorder's clock.
pub(super) struct Records {
    pub(super) recent: Recent,
    pub(super) archive: Archive,
    pub(super) worked: Worked,
    /// `None` unless a trial is open.
    pub(super) trial: Option<TrialDrops>,
    /// The network of the host, which tells its own addresses and those of broadcasts.
    pub(super) network: Arc<HostNetwork>,
    always_open: watch::Receiver<AlwaysOpen>,
    dns: Names,
    log: LogWindow,
}

/// Limits the log lines in each second.
struct LogWindow {
    second: u32,
    lines: u32,
    lines_max: u32,
}

impl Records {
    pub(super) fn new(
        recent: Recent,
        archive: Archive,
        worked: Worked,
        always_open: watch::Receiver<AlwaysOpen>,
        dns: Names,
        log_rate: u32,
    ) -> Records {
        Records {
            recent,
            archive,
            worked,
            trial: None,
            network: Arc::default(),
            always_open,
            dns,
            log: LogWindow { second: 0, lines: 0, lines_max: log_rate },
        }
    }

    pub(super) fn add(&mut self, now: u32, row: &Row, counts: Counts) {
        self.add_as(now, row, row, counts);
    }

    /// The row with the destination that a rule must name, for the archive, from which rules are suggested. That is `server`, the
    /// destination after NAT. The exception is an incoming connection to an address of this host, which a protected host filters before
    /// NAT.
    pub(super) fn as_rules_see(&self, row: &Row, server: SocketAddr) -> Row {
        let is_before_nat = row.direction == Direction::Incoming && self.network.is_own(row.key.destination);
        if is_before_nat {
            return row.clone();
        }

        let port = if WITH_PORTS.contains(&row.key.protocol) { server.port() } else { row.key.port };
        Row { key: Key { destination: server.ip(), port, ..row.key }, ..row.clone() }
    }

    /// Adds a flow that the archive keeps in the form `archived`.
    pub(super) fn add_as(&mut self, now: u32, row: &Row, archived: &Row, counts: Counts) {
        if row.decision.verdict != Outcome::Deny && !self.is_of_cluster(row) {
            self.archive.add(now, archived, counts);
            // The connection can be for any of the names with this address, so each needs a rule.
            if row.domain.is_some() {
                for name in self.dns.causes(row.key.destination) {
                    if Some(&name) != row.domain.as_ref() {
                        self.archive.add_named(now, &name, archived, counts);
                    }
                }
            }
        }

        self.add_to_trial(now, row, counts);

        let is_new = self.recent.add(now, row, counts);
        // Each neighbour repeats its broadcasts for ever, so they would fill the log.
        if is_new && row.decision.verdict == Outcome::Deny && !row.is_broadcast && self.log.take_line(now) {
            let Row { key: Key { source, destination, protocol, port }, direction, decision, .. } = row;
            tracing::info!(%source, %destination, protocol, port, ?direction, rule = decision.to_string(), "denied");
        }
    }

    fn add_to_trial(&mut self, now: u32, row: &Row, counts: Counts) {
        let (Some(trial), Outcome::Deny) = (&mut self.trial, row.decision.verdict) else { return };

        if row.decision.foreign.is_none() {
            trial.count_samples(now, row.key.source, counts.samples);
        }
        // A flow with a rate limit still works.
        if counts.attempts() > 0 && !row.decision.is(Check::Limit) {
            trial.add_attempts(now, row, counts.attempts());
        }
    }

    /// How many seconds ago a denied flow has last worked.
    pub(super) fn last_worked(&self, now: u32, row: &Row) -> Option<u32> {
        if let Some(success) = self.worked.get(&row.key) {
            return Some(now.saturating_sub(success.last));
        }

        // The archive does not tell the addresses of this host apart.
        let seconds_ago = self.archive.answered(now, row)?;
        let is_of_other_address =
            row.direction == Direction::Incoming && self.worked.at_any_address(&row.key);
        (!is_of_other_address).then_some(seconds_ago)
    }

    /// The recent flows. A denied one also says when it has last worked.
    pub(super) fn select(&self, now: u32, filter: &Filter, known: &Known) -> HostTraffic {
        let answered = |row: &Row| match row.decision.verdict {
            Outcome::Allow => None,
            Outcome::WouldDeny => self.archive.answered(now, row),
            Outcome::Deny => self.last_worked(now, row),
        };
        self.recent.select(now, filter, known, &answered)
    }

    /// The row for a flow with this decision.
    pub(super) fn row(&self, key: Key, direction: Direction, decision: Arc<Decision>) -> Row {
        let is_stranger =
            self.is_stranger(if direction == Direction::Outgoing { key.destination } else { key.source });

        // A member needs no DNS name, because rules select it by its labels.
        let has_domain =
            direction == Direction::Outgoing && !self.always_open.borrow().sources.contains(&key.destination);
        let domain = if has_domain { self.dns.causes(key.destination).into_iter().next() } else { None };
        let is_broadcast = direction != Direction::Outgoing && key.is_broadcast(&self.network);
        Row { key, direction, is_stranger, is_broadcast, decision, domain }
    }

    /// Whether an address is public, and belongs to no member.
    pub(super) fn is_stranger(&self, address: IpAddr) -> bool {
        is_public(address) && !self.always_open.borrow().sources.contains(&address)
    }

    /// Whether a flow uses the cluster's own ports. It needs no rule, but on an unprotected host, its decision does not show that.
    fn is_of_cluster(&self, Row { key, direction, .. }: &Row) -> bool {
        let open = self.always_open.borrow();
        key.protocol == TCP
            && match direction {
                Direction::Outgoing => open.outbound.contains(&(key.destination, key.port).into()),
                _ => open.inbound.contains(&key.port),
            }
    }
}

impl LogWindow {
    /// Counts a line, and returns whether it is within the limit of this second.
    fn take_line(&mut self, now: u32) -> bool {
        if self.second != now {
            self.second = now;
            self.lines = 0;
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= self.lines_max
    }
}

#[test]
fn each_second_has_its_own_log_lines() {
    let mut log = LogWindow { second: 0, lines: 0, lines_max: 2 };
    assert_eq!([7, 7, 7, 8].map(|second| log.take_line(second)), [true, true, false, true]);
}
