//! The leader writes a [`SilentRecord`] for each member that has lost its connection, and deletes it when the member returns.
//!
//! While no change can affect such a host, the leader raises the revision in its record now and then. So a search for missed changes
//! stays short, and does not need the history that has been compacted since.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::members::member_list::MemberList;
use appliance_cluster::members::silence_clock::SilenceClock;
use appliance_cluster::records::silent_hosts::{self, SilentRecord};
use appliance_cluster::records::{MemberId, MemberRecord, Other, author, record_store};
use appliance_cluster::status::node_reports::HostStatus;
use appliance_consensus::{LeaderTask, Pace};
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::compact::CollectMap;
use appliance_storage::Op;
use tokio::sync::watch;

use super::copied_reports::{self, Revisions};
use super::missed_changes;
use super::standing::Standing;
use crate::host_reports;

/// The interval between two passes of the leader over all members.
const INTERVAL: Duration = Duration::from_secs(1);

/// A shorter interruption, such as the restart of a node, causes no write.
const SILENCE_MIN_MS: u64 = 2_000;

/// After an election or a join, a member has this many passes to send its first report.
const PASSES_FOR_REPORT: u32 = 8;

/// After a quiet time, this many passes in a row can add records.
const ADDITIONS_BURST: u32 = 10;

/// After that burst, only one in this many passes can add records. Every member stores each write, so hosts with bad links must not cause a
/// write each second.
const PASSES_PER_ADDITION: u32 = 60;

/// The revisions in the records are raised each time the store has advanced by this many revisions.
const RAISE_AFTER_REVISIONS: u64 = 250;

/// Upper limit for the records that one transaction changes.
const BATCH_MAX: usize = 256;

type Records = BTreeMap<MemberId, SilentRecord>;

/// Runs on every member; the leader writes the records, and the other voters prepare to take over.
pub async fn run(cluster: ClusterHandle, registry: Registry) {
    let raft = registry.raft().clone();
    let (sender, copied) = watch::channel(Revisions::new());
    let recorder = Recorder { cluster: cluster.clone(), registry, copied };

    tokio::join!(raft.repeat_as_leader(recorder), copied_reports::run(&cluster, sender));
}

pub(super) struct Recorder {
    pub(super) cluster: ClusterHandle,
    pub(super) registry: Registry,
    /// What this member has learnt from the last leader.
    pub(super) copied: watch::Receiver<Revisions>,
}

#[derive(Default)]
pub(super) struct State {
    members: MemberList,
    delays: Delays,
    /// The revision of the last attempt to raise the records. A new leader makes one at once.
    raised_at: Option<u64>,
}

/// Keeps the number of writes low.
#[derive(Default)]
struct Delays {
    /// For each member without a report and a record, the passes that have missed it.
    unreported: BTreeMap<MemberId, u32>,
    /// The passes until a whole burst of additions is allowed again.
    passes_until_quiet: u32,
}

impl Delays {
    /// Counts a pass for the members that have neither a report nor a record. The count starts again while first reports arrive,
    /// because thousands of members need some time to reach a new leader.
    fn count_unreported(&mut self, ids: impl IntoIterator<Item = MemberId>) {
        let passes = |id| self.unreported.get(&id).map_or(1, |passes| passes.saturating_add(1));
        let mut unreported = ids.into_iter().map(|id| (id, passes(id))).collect_map();

        let has_first_report = self.unreported.keys().any(|id| !unreported.contains_key(id));
        if has_first_report {
            unreported.values_mut().for_each(|passes| *passes = 1);
        }
        self.unreported = unreported;
    }

    /// Postpones new records if there were many recently. A deletion never waits, because a trial does not ask a host with a record.
    fn limit_additions(&mut self, stored: &Records, wanted: &mut Records) {
        self.passes_until_quiet = self.passes_until_quiet.saturating_sub(1);

        // A leaky bucket: each pass takes one out, and a pass that adds records puts `PASSES_PER_ADDITION` in.
        let is_burst_used_up = self.passes_until_quiet > (ADDITIONS_BURST - 1) * PASSES_PER_ADDITION;
        if is_burst_used_up {
            wanted.retain(|id, _| stored.contains_key(id));
        } else if wanted.keys().any(|id| !stored.contains_key(id)) {
            self.passes_until_quiet += PASSES_PER_ADDITION;
        }
    }
}

impl LeaderTask for Recorder {
    type State = State;

    const PACE: Pace = Pace::Interval(INTERVAL);

    async fn step(&mut self, state: &mut State) {
        if let Err(error) = self.pass(state).await {
            tracing::debug!("cannot record the hosts without a connection: {error}");
        }
    }
}

impl Recorder {
    pub(super) async fn pass(&self, state: &mut State) -> Result<(), ApiError> {
        let store = &self.cluster.records;
        if !store.raft().status().has_quorum() {
            return Ok(());
        }

        let members = state.members.read(store)?;
        let reports = host_reports::received(&self.cluster);
        let stored = silent_hosts::all(store)?;

        let ids = members.iter().map(|member| member.id);
        state.delays.count_unreported(ids.filter(|id| !reports.contains_key(id) && !stored.contains_key(id)));

        let mut wanted = Records::new();
        for member in members.iter().filter(|member| member.id != self.cluster.member) {
            let report = reports.get(&member.id);
            let passes = state.delays.unreported.get(&member.id).copied().unwrap_or(0);
            let copied = self.copied.borrow().get(&member.id).copied();
            if let Some(record) = wanted_record(member, report, stored.get(&member.id), copied, passes) {
                wanted.insert(member.id, record);
            }
        }
        state.delays.limit_additions(&stored, &mut wanted);

        let revision = store.reader().revision().0;
        if state.raised_at.is_none_or(|last| revision >= last + RAISE_AFTER_REVISIONS) {
            state.raised_at = Some(revision);
            self.raise(&mut wanted, members, revision).await?;
        }
        self.write(&stored, &wanted).await
    }

    /// Moves the revision of each host past the changes that cannot affect it.
    async fn raise(
        &self,
        records: &mut Records,
        members: &[MemberRecord],
        revision: u64,
    ) -> Result<(), ApiError> {
        let standing = |member: &MemberRecord| {
            // The search needs only the recorded revision, and not the length of the silence.
            let (report, now_ms) = (None, 0);
            Some(Standing::new(&member.name, report, Some(records.get(&member.id)?), now_ms))
        };
        let hosts = members.iter().filter_map(standing).collect();
        let raised = missed_changes::raised_revisions(&self.registry, hosts, revision).await?;

        for member in members {
            if let Some(revision) = raised.get(&member.name) {
                records.entry(member.id).and_modify(|record| record.up_to_date = Some(*revision));
            }
        }
        Ok(())
    }

    async fn write(&self, stored: &Records, wanted: &Records) -> Result<(), ApiError> {
        let now = self.cluster.silence_clock.now(&self.cluster.records)?;

        let mut changes = Vec::new();
        if wanted.values().any(|record| record.counted_from.is_none()) {
            changes.push(SilenceClock::store_reading(now)?);
        }
        for id in stored.keys().filter(|id| !wanted.contains_key(id)) {
            changes.push(Op::Delete { key: silent_hosts::key(*id) });
        }
        for record in wanted.values() {
            let record = SilentRecord { counted_from: record.counted_from.or(Some(now)), ..record.clone() };
            if stored.get(&record.id) != Some(&record) {
                changes.push(record_store::put(silent_hosts::key(record.id), &record)?);
            }
        }

        for batch in changes.chunks(BATCH_MAX) {
            let author = author::node(&self.cluster.node_name, "hosts without a connection");
            self.cluster.records.txn(author, Vec::new(), batch.to_vec()).await?;
        }
        Ok(())
    }
}

/// `None` if the member does not count as silent. `copied` is the revision that it has reported to the last leader, and `passes` is how
/// long its report has been missing.
fn wanted_record(
    member: &MemberRecord,
    report: Option<&HostStatus>,
    stored: Option<&SilentRecord>,
    copied: Option<u64>,
    passes: u32,
) -> Option<SilentRecord> {
    let is_silent = match report {
        Some(report) => !report.connected && (stored.is_some() || report.age_ms >= SILENCE_MIN_MS),
        None => stored.is_some() || passes >= PASSES_FOR_REPORT,
    };
    if !is_silent {
        return None;
    }

    let now_ms = author::now_ms();
    let up_to_date = match (report, stored) {
        (None, None) => copied,
        _ => Standing::new(&member.name, report, stored, now_ms).up_to_date,
    };
    let since_ms = report.map(|report| now_ms.saturating_sub(report.age_ms));
    Some(match stored {
        Some(stored) => SilentRecord { up_to_date, ..stored.clone() },
        None => SilentRecord { id: member.id, up_to_date, since_ms, counted_from: None, other: Other::new() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_that_is_lost_in_each_pass_gets_few_records() {
        let record = SilentRecord {
            id: MemberId(2),
            up_to_date: None,
            since_ms: None,
            counted_from: None,
            other: Other::new(),
        };
        let mut delays = Delays::default();

        let mut additions = 0;
        for _ in 0..=5 * PASSES_PER_ADDITION {
            let mut wanted = Records::from([(record.id, record.clone())]);
            delays.limit_additions(&Records::new(), &mut wanted);
            additions += u32::from(!wanted.is_empty());
        }
        assert_eq!(additions, ADDITIONS_BURST + 5);
    }

    #[test]
    fn missing_report_counts_only_after_the_others_have_arrived() {
        let mut delays = Delays::default();

        for (last_missing, passes) in [(4, 1), (3, 1), (2, 1), (2, 2), (2, 3)] {
            delays.count_unreported((2..=last_missing).map(MemberId));
            assert_eq!(delays.unreported[&MemberId(2)], passes);
        }
    }
}
