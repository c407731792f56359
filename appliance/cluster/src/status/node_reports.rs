//! What the nodes report about their enforcement of policy.
//!
//! Each node sends its report to the leader when it changes, and to every new leader (`consensus::transport`). The leader keeps
//! the reports in a store of its own, which is neither replicated nor durable: a report costs no Raft write, and takes no
//! history from the policy. The API serves them as `NodeReport` objects. Other nodes forward these requests to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use appliance_consensus::{NodeReport as ReceivedReport, Roles};
use appliance_dataplane::policy::with_default_settings;
use appliance_resources::compact::CollectMap;
use appliance_resources::host::state::{GapKind, HostState};
use appliance_resources::{
    AnyResource, EndpointReport, EndpointState, EnforcementState, Kind, LostChanges, LostRules, Message,
    NodeReport, NodeReportStatus, ObjectMeta, Refusal, ResourceKey,
};
use appliance_storage::{
    ClusterId, Command, HistoryBounds, Key, NewCluster, Op, Outcome, Reader, Revision, Store, StoreOptions,
    write_new_cluster,
};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::{mpsc, watch};

use crate::data_dir::files;
use crate::peers::peer_directory::{Peers, send_if_changed};
use crate::records::{self, MemberId, MemberRecord, author, record_store};

/// A failure of the store of the reports. No caller distinguishes the reasons.
type ReportsError = Box<dyn std::error::Error + Send + Sync>;

/// Reports that may wait for the store.
pub(crate) const WAITING_MAX: usize = 16 * 1024;

/// Reports in one transaction.
const BATCH_MAX: usize = 256;

/// The size of the reports in one transaction, well below the limit of the store.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// How often the reports of removed nodes are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

/// How much history the store keeps, for clients that resume a watch.
const HISTORY: HistoryBounds =
    HistoryBounds { age: Duration::from_secs(300), revisions: 1_000, revisions_max: 10_000 };

/// Upper limit for the size of that history, because the store is usually in memory. A report with 10,000 policies has 170 kB.
const HISTORY_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The first revision is the time in milliseconds, multiplied by this. So the revisions of two leaders differ, and a client that
/// continues a watch on another leader must list again.
const REVISIONS_PER_MILLISECOND: u64 = 1_000;

/// What a node reported last, for the cluster status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostStatus {
    pub state: EnforcementState,
    /// The enforced revision.
    pub revision: u64,
    /// Whether the node is connected to the cluster.
    pub connected: bool,
    /// The time since the last report or since the end of the connection.
    pub age_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<String>,
    /// The same texts, with their commands as separate parts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alarm_parts: Vec<Message>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_state: Option<HostState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_changes: Option<Box<LostChanges>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_rules: Option<Box<LostRules>>,
    /// The ids of the members for which the node has recently seen two machines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contested_members: Vec<String>,
    /// See [`refused_keys`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<String>,
}

/// The keys in the store of the objects that a node does not enforce as they are written.
pub fn refused_keys(refusals: &[Refusal], endpoints: &[EndpointReport]) -> Vec<String> {
    let key = |kind: &str, namespace: Option<&str>, name: &str| {
        let namespace = namespace.map(str::to_owned);
        Some(ResourceKey { namespace, ..ResourceKey::global(Kind::from_name(kind)?, name) }.path())
    };

    let refused = refusals.iter().filter_map(|refusal| match refusal.name.split_once('/') {
        Some((namespace, name)) => key(&refusal.kind, Some(namespace), name),
        None => key(&refusal.kind, None, &refusal.name),
    });
    let failed = endpoints
        .iter()
        .filter(|endpoint| endpoint.state == EndpointState::Error)
        .filter_map(|endpoint| key(&endpoint.kind, endpoint.namespace.as_deref(), &endpoint.name));
    refused.chain(failed).collect()
}

/// The last report of a node.
struct LatestReport {
    state: EnforcementState,
    revision: u64,
    alarms: Vec<String>,
    alarm_parts: Vec<Message>,
    host_state: Option<HostState>,
    lost_changes: Option<Box<LostChanges>>,
    lost_rules: Option<Box<LostRules>>,
    contested_members: Vec<String>,
    refused: Vec<String>,
    /// The whole report: a [`NodeReportStatus`] as JSON.
    status: Vec<u8>,
    received: Instant,
    /// When its connection ended.
    disconnected: Option<Instant>,
    /// When the leader lost contact with it, or with the members that it follows.
    lost: Option<Instant>,
}

impl LatestReport {
    /// A node without a connection cannot report that the drops of another program have ended, so they no longer count.
    fn current_host_state(&self) -> Option<HostState> {
        let mut state = self.host_state.clone()?;
        if self.disconnected_since().is_some() {
            state.drop_problems.clear();
        }
        Some(state)
    }

    fn disconnected_since(&self) -> Option<Instant> {
        self.disconnected.or(self.lost)
    }
}

#[derive(Default)]
struct ReceivedReports {
    latest: BTreeMap<MemberId, LatestReport>,
    /// The store with the same reports as `NodeReport` objects. It is opened when a client reads them for the first time. Until then a
    /// report costs almost nothing.
    objects: Option<Store>,
    /// Nodes that have a report but no object, because this member has not applied their record yet.
    without_record: BTreeSet<MemberId>,
}

impl ReceivedReports {
    /// Writes the latest reports of some nodes as objects, if their store is open.
    fn write_objects(&mut self, nodes: BTreeSet<MemberId>, records: &Reader) -> Result<(), ReportsError> {
        let Some(store) = &mut self.objects else { return Ok(()) };
        let mut puts = Vec::new();
        for id in nodes {
            let Some(report) = self.latest.get(&id) else { continue };
            match put(id, report, records)? {
                Some(put) => puts.push(put),
                None => drop(self.without_record.insert(id)),
            }
        }

        // The largest report decides how many go into one transaction.
        let size = |op: &Op| if let Op::Put { value, .. } = op { value.len() } else { 0 };
        let largest = puts.iter().map(size).fold(1, usize::max);
        puts.chunks((BATCH_BYTES_MAX / largest).clamp(1, BATCH_MAX))
            .try_for_each(|batch| write(store, batch.to_vec()))
    }
}

/// The reports that this node has received as the leader. Clones share them.
#[derive(Clone)]
pub struct NodeReports {
    directory: PathBuf,
    own_id: MemberId,
    /// The report of this node.
    own: watch::Sender<Vec<u8>>,
    /// The copy of that report which the transport sends to the leader.
    sent: watch::Sender<Vec<u8>>,
    received: Arc<Mutex<ReceivedReports>>,
    contested: Arc<Mutex<BTreeSet<MemberId>>>,
    too_old: watch::Sender<BTreeSet<MemberId>>,
}

impl NodeReports {
    /// `run_dir` is usually in memory. Earlier reports in it are deleted.
    pub fn new(run_dir: &Path, own_id: MemberId) -> NodeReports {
        NodeReports {
            directory: run_dir.join("reports"),
            own_id,
            own: watch::Sender::default(),
            sent: watch::Sender::default(),
            received: Arc::default(),
            contested: Arc::default(),
            too_old: watch::Sender::default(),
        }
    }

    /// Sets the members for which this node has recently seen two machines.
    pub(crate) fn set_contested(&self, members: BTreeSet<MemberId>) {
        *lock(&self.contested) = members;
    }

    /// The ids of these members, for the report of this node.
    pub fn contested(&self) -> Vec<String> {
        lock(&self.contested).iter().map(MemberId::to_string).collect()
    }

    /// The members whose records say that they do not support the feature level of the cluster. Every node knows them.
    pub fn too_old(&self) -> BTreeSet<MemberId> {
        self.too_old.borrow().clone()
    }

    /// Sets the report of this node.
    pub fn set_own(&self, status: &NodeReportStatus) -> Result<(), serde_json::Error> {
        self.own.send_replace(serde_json::to_vec(status)?);
        Ok(())
    }

    /// What the transport sends to the leader.
    pub(crate) fn sent(&self) -> watch::Receiver<Vec<u8>> {
        self.sent.subscribe()
    }

    /// Reads the reports as `NodeReport` objects. `records` has the members' names.
    pub fn reader(&self, records: &Reader) -> Result<Reader, ReportsError> {
        // The report of this node may not have arrived yet.
        let own = self.own.borrow().clone();
        if !own.is_empty() {
            self.receive(vec![ReceivedReport { node: self.own_id.0, report: Some(own) }], records)?;
        }
        let mut received = lock(&self.received);
        if let Some(store) = &received.objects {
            return Ok(store.reader());
        }
        let store = open(&self.directory)?;
        let objects = store.reader();
        received.objects = Some(store);
        let nodes = received.latest.keys().copied().collect();
        if let Err(error) = received.write_objects(nodes, records) {
            received.objects = None;
            return Err(error);
        }
        Ok(objects)
    }

    /// What each node reported last.
    pub fn hosts(&self) -> BTreeMap<MemberId, HostStatus> {
        let host = |report: &LatestReport| HostStatus {
            state: report.state,
            revision: report.revision,
            alarms: report.alarms.clone(),
            alarm_parts: report.alarm_parts.clone(),
            host_state: report.current_host_state(),
            lost_changes: report.lost_changes.clone(),
            lost_rules: report.lost_rules.clone(),
            contested_members: report.contested_members.clone(),
            refused: report.refused.clone(),
            connected: report.disconnected_since().is_none(),
            age_ms: milliseconds(report.disconnected_since().unwrap_or(report.received).elapsed()),
        };
        lock(&self.received).latest.iter().map(|(id, report)| (*id, host(report))).collect_map()
    }

    /// Whether a node has lost its connection since its last report.
    pub fn has_disconnected(&self) -> bool {
        lock(&self.received).latest.values().any(|report| report.disconnected_since().is_some())
    }

    /// Whether a node has reported a gap of this kind.
    pub fn has_gap(&self, kind: GapKind) -> bool {
        let received = lock(&self.received);

        received.latest.values().flat_map(|report| &report.host_state).any(|state| state.has_gap(kind))
    }

    /// Sets the nodes with which the leader has no contact now, and the time since the last contact.
    pub(crate) fn set_lost(
        &self,
        lost: &BTreeMap<MemberId, Duration>,
        records: &Reader,
    ) -> Result<(), ReportsError> {
        let mut received = lock(&self.received);
        let (now, mut changed) = (Instant::now(), BTreeSet::new());
        for (id, report) in &mut received.latest {
            if lost.contains_key(id) != report.lost.is_some() {
                report.lost = lost.get(id).map(|silence| now.checked_sub(*silence).unwrap_or(now));
                changed.insert(*id);
            }
        }
        received.write_objects(changed, records)
    }

    /// Stores the received reports until the node stops. `records` has the members' names, `peers` the feature level, and `roles` the
    /// leader.
    pub async fn run(
        self,
        mut received: mpsc::Receiver<ReceivedReport>,
        records: Reader,
        mut peers: watch::Receiver<Peers>,
        mut roles: watch::Receiver<Roles>,
    ) {
        let mut led_term = None;
        let mut cleanup = tokio::time::interval(CLEANUP_INTERVAL);
        cleanup.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut own = self.own.subscribe();
        let mut batch = Vec::new();
        loop {
            send_if_changed(&self.sent, own.borrow_and_update().clone());
            send_if_changed(&self.too_old, peers.borrow_and_update().too_old.clone());

            let is_replica = roles.borrow().is_replica;
            let stored = tokio::select! {
                // The reports for a new term arrive after its beginning.
                biased;
                Ok(()) = roles.changed() => {
                    let Roles { leader, term, .. } = *roles.borrow_and_update();
                    let begins_to_lead = leader == Some(self.own_id.0) && led_term != Some(term);
                    if begins_to_lead {
                        led_term = Some(term);
                        // Some of these nodes may have lost their connection while another member was the leader.
                        *lock(&self.received) = ReceivedReports::default();
                    }
                    if leader.is_some_and(|leader| leader != self.own_id.0) {
                        // This ends the watches of clients, which then continue on the new leader.
                        lock(&self.received).objects = None;
                    }
                    Ok(())
                }
                Ok(()) = own.changed() => Ok(()),
                Ok(()) = peers.changed() => self.write_missing(&records),
                count = received.recv_many(&mut batch, BATCH_MAX) => match count {
                    0 => return,
                    _ => self.receive(std::mem::take(&mut batch), &records),
                },
                _ = cleanup.tick(), if !is_replica => self.write_missing(&records).and_then(|()| self.delete_removed(&records)),
            };
            if let Err(error) = stored {
                tracing::warn!("cannot store the reports of the nodes: {error}");
            }
        }
    }

    /// Stores a batch of reports. An entry without a report says that the connection of its node has ended.
    fn receive(&self, batch: Vec<ReceivedReport>, records: &Reader) -> Result<(), ReportsError> {
        let mut received = lock(&self.received);
        let latest = &mut received.latest;
        // The store refuses a transaction that writes a key twice.
        let mut changed = BTreeSet::new();
        for ReceivedReport { node, report } in batch {
            let id = MemberId(node);
            match report.as_deref().map(serde_json::from_slice::<NodeReportStatus>) {
                Some(Ok(read)) => {
                    let status = report.unwrap_or_default();
                    let is_repeated = |old: &LatestReport| old.disconnected.is_none() && old.status == status;
                    if latest.get(&id).is_some_and(is_repeated) {
                        continue;
                    }
                    let received = Instant::now();
                    latest.insert(
                        id,
                        LatestReport {
                            refused: refused_keys(&read.refusals, &read.endpoints),
                            state: read.state,
                            revision: read.revision,
                            alarms: read.alarms,
                            alarm_parts: read.alarm_parts,
                            host_state: read.host_state,
                            lost_changes: read.lost_changes,
                            lost_rules: read.lost_rules,
                            contested_members: read.contested_members,

                            status,
                            received,
                            disconnected: None,
                            lost: None,
                        },
                    );
                }
                Some(Err(error)) => {
                    tracing::warn!("the report of member {id} is not readable: {error}");
                    continue;
                }
                None => match latest.get_mut(&id) {
                    Some(report) => report.disconnected = Some(Instant::now()),
                    None => continue,
                },
            }
            changed.insert(id);
        }
        received.write_objects(changed, records)
    }

    /// Writes the objects that waited for the records of their nodes.
    fn write_missing(&self, records: &Reader) -> Result<(), ReportsError> {
        let mut received = lock(&self.received);
        let nodes = std::mem::take(&mut received.without_record);
        received.write_objects(nodes, records)
    }

    /// Deletes the reports and the objects of the nodes that are no members any more.
    fn delete_removed(&self, records: &Reader) -> Result<(), ReportsError> {
        let ReceivedReports { latest, objects, .. } = &mut *lock(&self.received);
        for id in latest.keys().copied().collect::<Vec<MemberId>>() {
            if !records.contains(&records::member_key(id)) {
                latest.remove(&id);
            }
        }

        let Some(store) = objects else { return Ok(()) };
        let (_, reports) =
            store.reader().list(&Key::from(ResourceKey::global(Kind::NodeReport, "").path()))?;
        let mut deletions = Vec::new();
        for report in reports {
            let name = records::id_of(&report.key).unwrap_or_default();
            if !records.contains(&records::name_key(name)) {
                deletions.push(Op::Delete { key: report.key });
            }
        }
        if deletions.is_empty() { Ok(()) } else { write(store, deletions) }
    }
}

/// Writes a report as an object. It needs the record of the node, which this member may not have applied yet, and which a removed
/// node does not have.
fn put(id: MemberId, report: &LatestReport, records: &Reader) -> Result<Option<Op>, ReportsError> {
    let member = record_store::get_local::<MemberRecord>(records, &records::member_key(id))?;
    let Some(member) = member.map(|member| member.value) else { return Ok(None) };
    let time = |at: Instant| (OffsetDateTime::now_utc() - at.elapsed()).format(&Rfc3339).ok();
    let mut status = NodeReportStatus {
        reported: time(report.received),
        disconnected: report.disconnected_since().and_then(time),
        ..serde_json::from_slice(&report.status)?
    };
    if let Some(state) = &mut status.host_state {
        state.policy_may_be_old |= status.disconnected.is_some();
    }
    status.settings = with_default_settings(status.settings);
    let report: AnyResource = NodeReport { metadata: metadata(&member), status }.into();
    Ok(Some(Op::Put { key: Key::from(report.key().path()), value: serde_json::to_vec(&report)? }))
}

/// Writes to the store of the reports, and removes its old history.
fn write(store: &mut Store, then: Vec<Op>) -> Result<(), ReportsError> {
    let author = author::node("", "reports of nodes");
    let mut commands = vec![Command::Txn { author, compare: Vec::new(), then, otherwise: Vec::new() }];
    let reader = store.reader();
    let by_size = (reader.history_bytes(Revision::ZERO) > HISTORY_BYTES_MAX)
        .then(|| reader.first_revision_within(HISTORY_BYTES_MAX / 2));
    if let Some(before) = reader.compaction_due(author::now_ms())?.max(by_size) {
        commands.push(Command::Compact { before });
    }
    let first = store.applied_index() + 1;
    let batch: Vec<_> = (first..).zip(commands.into_iter().map(Some)).collect();
    if let Some(Outcome::Refused { reason }) = store.apply(&batch)?.first() {
        tracing::warn!("cannot store some reports of the nodes: {reason}");
    }
    Ok(())
}

/// Creates an empty store whose first revision is the current time.
fn open(directory: &Path) -> Result<Store, ReportsError> {
    if directory.exists() {
        files::remove_directory(directory)?;
    }
    files::create_directory(directory)?;
    let options = StoreOptions { ballast_bytes: 0, history: HISTORY, ..StoreOptions::default() };
    let mut store = Store::open(&directory.join("store"), options)?;

    // To set the first revision, the empty store is saved as a snapshot, which is rewritten and restored.
    let (empty, first) = (directory.join("empty"), directory.join("first"));
    store.snapshot()?.save(&empty)?;
    let first_revision = NewCluster {
        cluster: ClusterId([0; 16]),
        applied: 1,
        above: Revision::ZERO,
        revision_jump: author::now_ms().saturating_mul(REVISIONS_PER_MILLISECOND),
        without: Vec::new(),
    };
    write_new_cluster(&empty, &first, &first_revision)?;
    store.restore_from(&first)?;
    Ok(store)
}

/// The metadata of a member's `NodeReport`, which is the same for all of its reports.
fn metadata(member: &MemberRecord) -> ObjectMeta {
    ObjectMeta {
        uid: Some(uuid::Uuid::from_u64_pair(member.id.0, 0).to_string()),
        creation_timestamp: member.joined.format(&Rfc3339).ok(),
        ..ObjectMeta::named(&member.name)
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
