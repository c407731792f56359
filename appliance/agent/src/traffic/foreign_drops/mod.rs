//! Records the connections that the tables of other programs drop, such as those of Docker or ufw, and publishes the ones that are a
//! problem for a rule of ours.
//!
//! The dataplane sends the first packets of connections, each with its fate. A dropped one becomes a denied flow. [`problems`] decides
//! which drops are a problem; until then they are *suspects*. [`predictions`] has the problems that are known before any packet, from the
//! policy of a forward chain.
//!
//! The dataplane sends samples only while some table drops packets. So the end of a problem is also found in the other table itself, and in
//! the new connections that the kernel tracks.

mod legacy_bans;
mod predictions;
mod problems;
mod scanners;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

use appliance_analysis::traffic::{Decision, Direction};
use appliance_dataplane::connections::Connection;
use appliance_dataplane::foreign_drops::{Fate, FirstPacket, OtherRules};
use appliance_dataplane::traffic::Sample;
use appliance_resources::host::drop_problem::{DropProblem, with_predicted};
use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::stage::HookPoint;
use appliance_resources::packet::{LOOPBACK, Packet, Path};
use tokio::sync::watch;

use self::legacy_bans::LegacyBans;
use self::predictions::Predictions;
use self::problems::{Attempt, Problems, RuleState};
use super::decider::Decider;
use super::decisions::SharedDecisions;
use super::recent::Counts;
use super::records::Records;
use crate::connections::denied;
use crate::connections::messages::flow_key;

/// How often the other tables are read while they are suspected.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ForeignDrops {
    problems: Problems,
    predictions: Predictions,
    pub(super) published: watch::Sender<Vec<DropProblem>>,
    other_rules: OtherRules,
    legacy_bans: LegacyBans,
    decisions: SharedDecisions,
    /// When the other tables were last read.
    reviewed: u32,
    /// When the connections were last listed.
    listed: u32,
}

impl ForeignDrops {
    pub(super) fn open() -> io::Result<ForeignDrops> {
        Ok(ForeignDrops {
            problems: Problems::default(),
            predictions: Predictions::default(),
            published: watch::Sender::default(),
            other_rules: OtherRules::open()?,
            legacy_bans: LegacyBans::default(),
            decisions: SharedDecisions::default(),
            reviewed: 0,
            listed: 0,
        })
    }

    /// Whether a problem can begin or end without a further sample.
    pub(super) fn needs_review(&self) -> bool {
        self.has_suspects() || !self.predictions.is_empty()
    }

    /// Whether a new connection can end or prevent a problem.
    pub(super) fn has_suspects(&self) -> bool {
        self.problems.has_suspects()
    }

    /// Records a first packet that another table has dropped, or that has passed all tables.
    pub(super) fn add(&mut self, now: u32, first: FirstPacket, decider: &mut Decider, records: &mut Records) {
        let flow = flow_key(&Connection::of_flow(&first.flow));
        let mut packet = packet(&first, &records.network);
        decider.local.dns.add_to(packet.as_mut_slice());

        let Fate::Dropped { by, is_ban } = first.fate else {
            if self.problems.concerns(flow)
                && let Some(named) = packet.and_then(|packet| decider.named_connections(&packet))
            {
                self.problems.passed(now, &named, flow);
            }
            return;
        };

        let direction = match &packet {
            Some(packet) => denied::direction(packet, &records.network),
            None if first.arriving.is_none() => Direction::Outgoing,
            None => Direction::Incoming,
        };
        let mut row = records.row(flow, direction, self.decisions.share(Decision::of_foreign(by.clone())));

        if let Some(packet) = packet
            && !flow.is_broadcast(&records.network)
        {
            let attempt = Attempt { flow, packet, by, is_ban };
            let is_against_rule =
                self.problems.dropped(now, attempt, |packet| decider.wanted_connections(packet));
            self.problems.confirm(|packet| self.legacy_bans.may_explain(now, packet, &records.network));

            // A client that our rule invites must not be hidden among the scans from the internet.
            if is_against_rule {
                row.is_stranger = false;
            }
        }
        records.add(now, &row, Counts { samples: 1, ..Counts::default() });
    }

    /// Passes the packets that our own table has dropped to the detection of scans, because our table drops most packets of a scan.
    pub(super) fn add_own_drops(&mut self, now: u32, samples: &[Sample]) {
        for sample in samples.iter().filter(|sample| sample.denied_by.is_some()) {
            self.problems.note_closed_port(now, flow_key(&Connection::of_flow(&sample.flow)));
        }
    }

    /// Notes the connections that are new since the last listing. They have passed all tables, because the kernel lists no connection whose
    /// first packet was dropped.
    pub(super) fn add_connections<'a>(
        &mut self,
        now: u32,
        new: impl Iterator<Item = &'a Connection>,
        decider: &mut Decider,
    ) {
        // A connection from the very second of the first drop can be older than the rule that drops.
        let earliest = self.listed.saturating_sub(1);
        self.listed = now;

        for connection in new.filter(|connection| connection.is_client_known) {
            let flow = flow_key(connection);
            if self.problems.concerns(flow)
                && let Some(packet) = decider.named_packets(connection).first()
                && let Some(named) = decider.named_connections(packet)
            {
                self.problems.passed(earliest, &named, flow);
            }
        }
    }

    /// Continues with the policy that the kernel has now. If it cannot be read, the problems stay.
    pub(super) fn follow_policy(&mut self, decider: &mut Decider) {
        if !decider.has_rules() {
            // No rule of ours names any connection, so all problems end.
            self.problems.follow_policy(|_| None);
        } else if self.has_suspects()
            && let Some(evaluator) = decider.enforced()
        {
            self.problems.follow_policy(|packet| evaluator.named_connections(packet));
        }
    }

    /// Reads the suspected tables, at most once a second, and publishes the problems if they have changed.
    pub(super) fn review(&mut self, now: u32, decider: &mut Decider) {
        if self.reviewed != now {
            self.reviewed = now;
            self.problems.review(now, |by| {
                read_rule(&mut self.other_rules, by)
                    .inspect_err(|error| tracing::debug!("cannot read the table {}: {error}", by.table))
                    .ok()
            });
            self.decisions.release_unused();
        }

        if let Some(predicted) = decider.predicted_problems() {
            self.predictions.set(now, predicted);
        }

        let problems = with_predicted(self.problems.list(), self.predictions.settled(now));
        if *self.published.borrow() != problems {
            let earlier = self.published.send_replace(problems.clone());
            for problem in problems.iter().filter(|problem| !earlier.contains(problem)) {
                tracing::warn!("{}", problem.text());
            }
        }
    }
}

fn read_rule(rules: &mut OtherRules, by: &ForeignDrop) -> io::Result<RuleState> {
    Ok(if rules.exists(by)? { RuleState::InTable(rules.fingerprint(by)?) } else { RuleState::Gone })
}

/// The packet as the evaluator needs it. `None` for one inside of the host, or without a route.
fn packet(first: &FirstPacket, network: &HostNetwork) -> Option<Packet> {
    let arriving = first.arriving.as_deref();
    let leaving = first.leaving.as_deref();
    if arriving == Some(LOOPBACK) || leaving == Some(LOOPBACK) {
        return None;
    }

    let message = Connection::of_flow(&first.flow).message();
    let client = first.flow.source.ip();
    let server = first.flow.destination;
    if first.hook == HookPoint::Prerouting {
        // The kernel has not routed the packet, and may not have translated it.
        return network.receive(arriving?, message, client, server.ip()).packets.into_iter().next();
    }

    let translated_to = first.translated.map(|flow| flow.destination);
    Some(Packet { translated_to, ..message.first_packet(Path::between(arriving, leaving), client, server) })
}
