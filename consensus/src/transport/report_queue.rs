//! The queue of node reports that this member sends to the leader: its own, and those of its replicas.
//!
//! Only the latest report of each node is kept. It is first *unsent*, then *unconfirmed*, and after one tick *overdue*. The next tick makes
//! an overdue report unsent again. The leader's confirmation ends this cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::message::{NodeReport, NumberedReport};

/// The latest report of each node, and those that the leader does not have yet.
#[derive(Default)]
pub(crate) struct ReportQueue {
    latest: BTreeMap<u64, NumberedReport>,
    unsent: BTreeSet<u64>,
    unconfirmed: BTreeSet<u64>,
    /// Unconfirmed for at least one interval.
    overdue: BTreeSet<u64>,
}

impl ReportQueue {
    /// Replaces the last report of the node.
    pub(crate) fn add(&mut self, report: NodeReport) {
        let node = report.node;
        let number = self.latest.get(&node).map_or(0, |latest| latest.number) + 1;
        self.latest.insert(node, NumberedReport { number, report });
        self.unsent.insert(node);
    }

    /// The reports to send now.
    pub(crate) fn take_unsent(&mut self) -> Vec<NumberedReport> {
        let unsent = std::mem::take(&mut self.unsent);
        let reports = unsent.iter().filter_map(|node| self.latest.get(node).cloned()).collect();
        self.unconfirmed.extend(unsent);
        reports
    }

    /// Notes that the leader has received a report. The report that a replica has disconnected is then forgotten.
    pub(crate) fn confirm(&mut self, node: u64, number: u64) {
        let Some(latest) = self.latest.get(&node).filter(|latest| latest.number == number) else { return };
        let is_connected = latest.report.report.is_some();
        self.unconfirmed.remove(&node);
        self.overdue.remove(&node);
        if !is_connected {
            self.latest.remove(&node);
        }
    }

    /// Must be called in a fixed interval. A report without a confirmation is sent again after one or two of them.
    pub(crate) fn tick(&mut self) {
        self.unsent.append(&mut self.overdue);
        self.overdue = std::mem::take(&mut self.unconfirmed);
    }

    /// Sends all reports again, because there is a new leader.
    pub(crate) fn send_all(&mut self) {
        self.unsent = self.latest.keys().copied().collect();
        self.unconfirmed.clear();
        self.overdue.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: u64, content: Option<u8>) -> NodeReport {
        NodeReport { node, report: content.map(|byte| vec![byte]) }
    }

    fn sent(queue: &mut ReportQueue) -> Vec<(u64, u64)> {
        queue.take_unsent().iter().map(|report| (report.report.node, report.number)).collect()
    }

    #[test]
    fn report_is_sent_again_until_its_newest_number_is_confirmed() {
        let mut queue = ReportQueue::default();
        queue.add(report(7, Some(1)));
        assert_eq!(sent(&mut queue), [(7, 1)]);
        queue.tick();
        assert_eq!(sent(&mut queue), [], "it is not overdue yet");
        queue.tick();
        assert_eq!(sent(&mut queue), [(7, 1)]);

        queue.add(report(7, Some(2)));
        assert_eq!(sent(&mut queue), [(7, 2)]);
        queue.confirm(7, 1);
        (0..2).for_each(|_| queue.tick());
        assert_eq!(sent(&mut queue), [(7, 2)], "the confirmation was for the old report");

        queue.confirm(7, 2);
        (0..3).for_each(|_| queue.tick());
        assert_eq!(sent(&mut queue), []);
    }

    #[test]
    fn new_leader_gets_the_reports_of_connected_nodes() {
        let mut queue = ReportQueue::default();
        (1..=3).for_each(|node| queue.add(report(node, Some(0))));
        sent(&mut queue);
        (1..=3).for_each(|node| queue.confirm(node, 1));
        queue.add(report(2, None));
        assert_eq!(sent(&mut queue), [(2, 2)]);
        queue.confirm(2, 2);

        queue.send_all();

        assert_eq!(sent(&mut queue), [(1, 1), (3, 1)]);
    }
}
