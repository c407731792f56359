//! Reports the status of enforcement on this host to the leader, which serves it as a NodeReport.
//!
//! The task reports only if the status has changed, and after a short burst at most once a second. If a report fails, the next attempt
//! sends the status of that time.

use std::time::{Duration, Instant};

use appliance_cluster::status::alarms::Alarms;
use appliance_cluster::status::node_reports::NodeReports;
use appliance_registry::registry::Registry;
use appliance_resources::{LostRules, Message, NodeReportStatus};
use tokio::sync::watch;

use crate::enforce::translator::Refusals;
use crate::host_state::LocalHost;
use crate::traffic::DropProblems;

/// The time between two reports during a stream of changes, and before a retry.
const INTERVAL: Duration = Duration::from_secs(1);

/// After a quiet time, so many reports need not wait for [`INTERVAL`]. So `--wait` returns at once for a command, and for a short script.
const BURST: u32 = 20;

/// The shortest time between two reports.
const GAP: Duration = Duration::from_millis(20);

/// Refused objects in a report. Further ones are only counted, because the size of a record is limited.
const REFUSALS_MAX: usize = 256;

/// Reports the status of one node.
pub(crate) struct StatusWriter {
    pub(crate) registry: Registry,
    pub(crate) node_name: String,
    pub(crate) report: watch::Receiver<NodeReportStatus>,
    pub(crate) refusals: watch::Receiver<Refusals>,
    pub(crate) lost_rules: watch::Receiver<Option<Box<LostRules>>>,
    pub(crate) reports: NodeReports,
    pub(crate) alarms: Alarms,
    pub(crate) drop_problems: DropProblems,
}

impl StatusWriter {
    /// Runs until it is aborted.
    pub(crate) async fn run(mut self) {
        let mut written = None;
        let mut alarms = self.alarms.subscribe();
        let mut pace = Pace { regular_end: Instant::now() };
        loop {
            alarms.mark_unchanged();
            let status = status(&self.report.borrow_and_update(), &self.refusals.borrow_and_update());
            let host = LocalHost { name: &self.node_name, report: &status, reader: self.registry.reader() };
            let host_state = Some(host.reported_state(&self.drop_problems));
            let alarm_parts = self.alarms.messages();
            let status = NodeReportStatus {
                alarms: alarm_parts.iter().map(Message::to_string).collect(),
                alarm_parts,
                contested_members: self.reports.contested(),
                host_state,
                lost_rules: self.lost_rules.borrow_and_update().clone(),
                ..status
            };

            let mut pause = GAP;
            if written.as_ref() != Some(&status) {
                pause = pace.pause_after_report(Instant::now());
                match self.reports.set_own(&status) {
                    Ok(()) => written = Some(status),
                    Err(error) => {
                        tracing::debug!("cannot report the status, will try again: {error}");
                        pause = INTERVAL;
                    }
                }
            }
            tokio::time::sleep(pause).await;

            if written.is_some() {
                tokio::select! {
                    Ok(()) = self.report.changed() => {}
                    Ok(()) = self.refusals.changed() => {}
                    Ok(()) = self.lost_rules.changed() => {}
                    Ok(()) = self.drop_problems.changed() => {}
                    _ = alarms.changed() => {}
                }
            }
        }
    }
}

/// Limits the rate of reports, as a token bucket does.
struct Pace {
    /// The time at which the reports so far would have ended, with [`INTERVAL`] for each.
    regular_end: Instant,
}

impl Pace {
    fn pause_after_report(&mut self, now: Instant) -> Duration {
        self.regular_end = self.regular_end.max(now) + INTERVAL;
        (self.regular_end - now).saturating_sub(INTERVAL * BURST).max(GAP)
    }
}

/// Adds the objects that could not be decoded to the dataplane's report.
fn status(report: &NodeReportStatus, refusals: &Refusals) -> NodeReportStatus {
    let mut status = report.clone();
    status.refusals.extend(refusals.values().cloned());
    let beyond = status.refusals.len().saturating_sub(REFUSALS_MAX);
    if beyond > 0 {
        status.refusals.truncate(REFUSALS_MAX);
        let note = format!("{beyond} more refused objects are not listed");
        status.message = if status.message.is_empty() { note } else { format!("{}; {note}", status.message) };
    }
    status
}

#[cfg(test)]
mod tests {
    use appliance_resources::{Kind, Refusal, ResourceKey};

    use super::*;

    fn refused(count: usize) -> Refusals {
        let refusal = |n: usize| {
            let name = format!("{n:04}");
            let refusal = Refusal { kind: "Tier".to_owned(), name: name.clone(), reason: "odd".to_owned() };
            (ResourceKey::global(Kind::Tier, name), refusal)
        };
        (0..count).map(refusal).collect()
    }

    #[test]
    fn objects_that_cannot_be_decoded_are_reported_too() {
        let own = Refusal { kind: "Profile".to_owned(), name: "p".to_owned(), reason: "own".to_owned() };
        let report = NodeReportStatus { revision: 7, refusals: vec![own], ..NodeReportStatus::default() };

        let status = status(&report, &refused(1));

        let names: Vec<&str> = status.refusals.iter().map(|refusal| refusal.name.as_str()).collect();
        assert_eq!((status.revision, names), (7, vec!["p", "0000"]));
        assert!(status.message.is_empty());
    }

    #[test]
    fn stream_of_changes_is_reported_once_a_second_after_a_burst() {
        let mut now = Instant::now();
        let mut pace = Pace { regular_end: now };
        let mut pauses = Vec::new();
        for _ in 0..2 * BURST {
            pauses.push(pace.pause_after_report(now));
            now += pauses[pauses.len() - 1];
        }
        assert_eq!((pauses[BURST as usize - 1], pauses[BURST as usize + 1]), (GAP, INTERVAL));
        assert_eq!(pace.pause_after_report(now + INTERVAL * BURST), GAP);
    }

    #[test]
    fn refusals_above_the_limit_are_counted() {
        let status = status(&NodeReportStatus::default(), &refused(REFUSALS_MAX + 3));
        assert_eq!(status.refusals.len(), REFUSALS_MAX);
        assert_eq!(status.message, "3 more refused objects are not listed");
    }
}
