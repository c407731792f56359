//! Carries the report of each node, such as its status of enforcement, to the leader. Reports are not in the log, so they cost no disk
//! writes.
//!
//! A replica sends its report to the member that it follows. A member keeps the latest reports of its replicas and its own one, and
//! sends them to the leader: when they change, and to every new leader. The leader passes them to the application, and confirms
//! each one. Without a confirmation the member sends it again.

use std::{sync::Arc, time::Duration};

use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{backoff::random_fraction, shared::Shared};
use crate::{
    message::{NodeReport, NumberedReport, Payload},
    panics::lock,
    status::Roles,
};

/// After a change of the leader, all members send their reports within this time.
const SPREAD: Duration = Duration::from_secs(1);

/// How long a member collects the reports of its replicas, which all report the same change at the same time.
const COLLECT: Duration = Duration::from_millis(50);

/// A report without a confirmation is sent again after one or two of these intervals.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(3);

/// Sends the reports until the transport stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    // When the way to the leader changes, all reports are sent again.
    let route = |roles: &Roles| (roles.leader, roles.term, roles.source);
    let node = shared.options.member;
    let mut own_report = shared.options.report.clone();
    own_report.mark_changed();
    let mut roles = shared.raft.roles.clone();
    let mut known_route = route(&roles.borrow());
    let mut confirmation = interval(CONFIRMATION_INTERVAL);
    confirmation.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let is_replica = roles.borrow().is_replica;
        tokio::select! {
            Ok(()) = own_report.changed() => {
                let report = own_report.borrow_and_update().clone();
                if !report.is_empty() {
                    lock(&shared.report_queue).add(NodeReport { node, report: Some(report) });
                }
            }
            Ok(()) = roles.changed() => {
                let new = route(&roles.borrow_and_update());
                if new == known_route {
                    continue;
                }
                lock(&shared.report_senders).clear();
                sleep(SPREAD.mul_f64(random_fraction())).await;
                known_route = new;
                lock(&shared.report_queue).send_all();
            }
            () = shared.report_added.notified() => sleep(COLLECT).await,
            _ = confirmation.tick(), if !is_replica => lock(&shared.report_queue).tick(),
            () = shared.stopping() => return,
        }
        shared.send_reports();
    }
}

impl Shared {
    /// A replica that follows this member has sent its report, or its connection has ended.
    pub(crate) fn report_of_replica(&self, report: NodeReport) {
        lock(&self.report_queue).add(report);
        self.report_added.notify_one();
    }

    /// Sends the new reports: a replica to the member that it follows, and a member to the leader.
    fn send_reports(&self) {
        let (is_replica, next) = {
            let roles = self.raft.roles.borrow();
            (roles.is_replica, if roles.is_replica { roles.source } else { roles.leader })
        };
        // Without a leader, the reports wait for the next one.
        let Some(next) = next else { return };
        let reports = lock(&self.report_queue).take_unsent();
        for report in reports {
            let (node, number) = (report.report.node, report.number);
            if next == self.options.member {
                self.receive_report(next, report);
            } else if let Some(peer) = self.peers.get_or_add(next) {
                peer.push(Payload::Report(report));
            }
            if is_replica {
                // The connection loses nothing. If it ends, the next one gets the report again.
                self.report_confirmed(node, number);
            }
        }
    }

    /// The leader has received a report.
    pub(crate) fn report_confirmed(&self, node: u64, number: u64) {
        lock(&self.report_queue).confirm(node, number);
    }

    /// A report has reached the leader through the member `from`. If this member does not lead any more, the members send the
    /// reports to the next leader too.
    pub(crate) fn receive_report(&self, from: u64, report: NumberedReport) {
        let NumberedReport { number, report } = report;
        let node = report.node;
        let is_in_group = self.raft.roles.borrow().group.contains(&node);

        // An empty report says that a replica has left the member `from`. It is outdated if the node is connected elsewhere.
        let is_outdated = {
            let mut senders_by_node = lock(&self.report_senders);
            let senders = senders_by_node.entry(node).or_default();
            match report.report {
                Some(_) => senders.insert(from),
                None => senders.remove(&from),
            };

            // A replica that has entered the group leaves its source, and sends its reports itself.
            if is_in_group {
                senders.insert(node);
            }

            report.report.is_none() && !senders.is_empty()
        };

        // Pass the report to the application. A dropped report is not confirmed, so the member sends it again.
        if !is_outdated && self.options.reports.try_send(report).is_err() {
            return tracing::debug!("too many reports wait: the report of {node:016x} is dropped");
        }
        if from == self.options.member {
            self.report_confirmed(node, number);
        } else if let Some(peer) = self.peers.get_or_add(from) {
            peer.push(Payload::ReportReceived { node, number });
        }
    }
}
