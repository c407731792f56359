//! A snapshot that waits to be sent to a member, and the report to raft about the result.
//!
//! Raft sends nothing else to that member until it learns how the transfer has ended. So a [`SnapshotJob`] reports a failure whenever it is
//! dropped without a result.

use std::sync::{Arc, Mutex};

use raft::eraftpb::Message;

use crate::{driver::handle::Raft, message::SnapshotBody, panics::lock};

/// Reports to raft whether snapshots have arrived.
#[derive(Default)]
pub(crate) struct SnapshotReports(Mutex<Receiver>);

enum Receiver {
    /// Raft may send already, but its handle is not set yet. Snapshots for these members have failed meanwhile.
    Starting {
        failed: Vec<u64>,
    },
    Running(Raft),
}

impl Default for Receiver {
    fn default() -> Receiver {
        Receiver::Starting { failed: Vec::new() }
    }
}

impl SnapshotReports {
    /// Sends the waiting reports, and all later ones, to `raft`.
    pub(crate) fn set_raft(&self, raft: Raft) {
        let before = std::mem::replace(&mut *lock(&self.0), Receiver::Running(raft.clone()));
        if let Receiver::Starting { failed } = before {
            failed.into_iter().for_each(|member| raft.snapshot_sent(member, false));
        }
    }

    pub(crate) fn failed(&self, member: u64) {
        self.report(member, false);
    }

    fn report(&self, member: u64, ok: bool) {
        let raft = match &mut *lock(&self.0) {
            Receiver::Running(raft) => raft.clone(),
            Receiver::Starting { failed } => return failed.push(member),
        };
        raft.snapshot_sent(member, ok);
    }
}

/// A snapshot for one member. When it is dropped, raft gets the report that it failed.
pub(crate) struct SnapshotJob {
    pub(crate) message: Message,
    pub(crate) state: SnapshotBody,
    to: u64,
    /// `None` after the report, or if none is needed.
    reports: Option<Arc<SnapshotReports>>,
}

impl SnapshotJob {
    pub(crate) fn new(
        to: u64,
        message: Message,
        state: SnapshotBody,
        reports: Arc<SnapshotReports>,
    ) -> SnapshotJob {
        SnapshotJob { message, state, to, reports: Some(reports) }
    }

    /// Reports that the snapshot has arrived.
    pub(crate) fn succeeded(mut self) {
        if let Some(reports) = self.reports.take() {
            reports.report(self.to, true);
        }
    }

    /// Ends this job without a report, because a newer snapshot replaces it. Raft waits for the newer one only. A
    /// report about this one would make raft send yet another snapshot, and so on without end.
    pub(crate) fn replaced(mut self) {
        self.reports = None;
    }
}

impl Drop for SnapshotJob {
    fn drop(&mut self) {
        if let Some(reports) = &self.reports {
            reports.failed(self.to);
        }
    }
}
