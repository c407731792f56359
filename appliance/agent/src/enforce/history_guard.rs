//! Decides whether the policy in the store may replace the rules of this host.
//!
//! A join, a restore, a recovery and an older disk all give the node another store. If that store does not continue the history that
//! the host has enforced, the host keeps its rules, until the store closes at least as much or a person agrees. A store that
//! has lost changes must also leave SSH open. The syncer asks the guard before it passes anything on, and tells it what it has passed on.
//!
//! The *handover* is the step after `join --keep-rules` in which the host writes its own rules into its new cluster. A *list* is the whole
//! policy at one revision, as the syncer reads it before it watches for events.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use appliance_analysis::openings::Opening;
use appliance_cluster::data_dir::{consent, files, layout};
use appliance_cluster::records::{self, MEMBERS, MemberId, MemberRecord, RemovedRecord};
use appliance_cluster::{faults, host};
use appliance_dataplane::Update;
use appliance_registry::handover;
use appliance_registry::history::Class;
use appliance_registry::parallel::off_runtime;
use appliance_registry::policy_cache::prepared;
use appliance_registry::registry::Registry;
use appliance_resources::expiry::Time;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::protection::{self, FORWARD, Forwarding, Ssh};
use appliance_resources::{AnyResource, HostEndpoint, KeptProtection, Kind, LostChanges};
use appliance_storage::{Event, Fatal, Key, Record, Revision};
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::applied_changes::{AppliedChanges, Change};
use super::guard_files::GuardFiles;
use super::guard_recorder::GuardRecorder;
use super::lost_rules::LostPolicies;
use super::policy_copy::{Checks, Comparison, PolicyCopy};
use super::stored_history::StoredHistory;

/// Why a host keeps its last rules.
enum HoldReason {
    /// The text names what the store would open.
    Opens(String),
    /// The store lacks rules that the host has brought along to its cluster.
    LacksOwnRules,
    /// The store could lock somebody out.
    ClosesSsh,
}

impl HoldReason {
    /// The reason as the text that follows "would open" in the report.
    fn into_opens(self) -> String {
        match self {
            HoldReason::Opens(names) => names,
            HoldReason::LacksOwnRules => {
                "nothing, but they lack rules that this host has brought along".to_owned()
            }
            HoldReason::ClosesSsh => "nothing, but they close SSH for some clients".to_owned(),
        }
    }
}

/// This node in its cluster.
#[derive(Clone, Copy)]
pub struct OwnMember<'a> {
    pub cluster_id: &'a str,
    pub id: MemberId,
    pub name: &'a str,
}

/// Compares the store with what this host has enforced.
pub(crate) struct HistoryGuard {
    store: StoredHistory,
    files: GuardFiles,
    lost: LostPolicies,
    data_dir: PathBuf,
    cluster_id: String,
    member: MemberId,
    node_name: String,
    applied: watch::Sender<AppliedChanges>,
    /// The HostEndpoints that close this host, by name.
    endpoints: BTreeMap<String, HostEndpoint>,
    ssh: Ssh,
}

impl HistoryGuard {
    /// Also returns the task that writes the files. That task ends after the guard was dropped.
    pub(super) fn open(
        files: GuardFiles,
        lost: LostPolicies,
        data_dir: PathBuf,
        registry: &Registry,
        member: OwnMember<'_>,
        shutdown: CancellationToken,
    ) -> (HistoryGuard, impl Future<Output = ()> + use<>) {
        let recorded = match files.changes() {
            Some(recorded) => recorded,
            // A join, a restore and a reset delete the revision, so with it the store continues what this host has enforced.
            None if files.has_revision() => AppliedChanges::new(member.cluster_id),
            None => AppliedChanges::unknown(OffsetDateTime::now_utc().into()),
        };
        let (applied, changes) = watch::channel(recorded);

        let store = StoredHistory { reader: registry.reader().clone(), history: registry.history().clone() };
        let recorder = GuardRecorder {
            files: files.clone(),
            store: store.clone(),
            bans: registry.bans().clone(),
            node_name: member.name.to_owned(),
        };
        let guard = HistoryGuard {
            store,
            files,
            lost,
            data_dir,
            cluster_id: member.cluster_id.to_owned(),
            member: member.id,
            node_name: member.name.to_owned(),
            applied,
            endpoints: BTreeMap::new(),
            ssh: Ssh::default(),
        };
        (guard, recorder.run(changes, shutdown))
    }

    /// Whether the node still tries to write the rules that this host has brought along.
    pub(crate) fn is_handover_running(&self) -> bool {
        handover::is_running(&self.data_dir)
    }

    /// Whether the store may lack some of the rules that this host has brought along. Without them, it could cut off the clients and the
    /// operator of this host.
    pub(crate) fn awaits_handover(&self) -> bool {
        handover::is_pending(&self.data_dir)
    }

    /// Whether the cluster has deleted the protection of this host while it removed the member. Nobody has asked to open the host then.
    pub(crate) fn is_purged(&self) -> Result<bool, Fatal> {
        let tombstone = self.store.read::<RemovedRecord>(&records::removed_key(self.member))?;

        Ok(tombstone.is_some_and(|tombstone| tombstone.purged))
    }

    /// Whether a person has agreed that the store replaces the rules, with a flag of `join` or of `reset`, or with `cluster resume`.
    pub(crate) fn has_consent(&self) -> Result<bool, Fatal> {
        let applied = self.applied.borrow().clone();
        // The consent of a join counts only until this host has enforced rules as the new member.
        if applied.member != Some(self.member) && consent::is_given(&self.data_dir, self.member) {
            return Ok(true);
        }
        if consent::is_given_for_image(&self.data_dir) && self.store.protects(&self.node_name)? {
            return Ok(true);
        }

        // `cluster resume` writes the time of the host's last change into its member record, and so agrees only to this hold.
        let record = self.store.read::<MemberRecord>(&records::member_key(self.member))?;
        Ok(applied.is_lost && record.and_then(|record| record.resumed) == Some(applied.last_time()))
    }

    /// Accepts the store as it is. Rules that the host has not handed over must not appear after a later restart.
    pub(crate) fn on_consent(&self) {
        if let Err(error) = handover::give_up(&self.data_dir) {
            tracing::warn!("{error}");
        }
        self.lost.give_up();
        self.accept_store();
    }

    /// Forgets what this host has enforced, so that the next list begins a new history.
    fn accept_store(&self) {
        // The closure returns false, so the recorder is not told yet. After a crash, the files must still describe the rules in the kernel.
        self.applied.send_if_modified(|applied| {
            let durable_changes = applied.durable_changes;
            *applied = AppliedChanges::new(&self.cluster_id);
            applied.durable_changes = durable_changes;
            false
        });
    }

    /// Checks a list before it is passed on. Returns what the host reports if it must keep its rules instead. `is_current` says that
    /// a leader has confirmed the revision of the store. `awaits_handover` must be read before the list.
    pub(crate) async fn check_list(
        &self,
        records: &[Record],
        bans: &[Update],
        is_current: bool,
        awaits_handover: bool,
    ) -> Result<Option<LostChanges>, Fatal> {
        let applied = self.applied.borrow().clone();
        if self.is_continued(&applied, is_current)? {
            if applied.cluster != self.cluster_id {
                self.accept_store();
            }
            return Ok(None);
        }

        let next = PolicyCopy::of_list(&self.node_name, records, bans);
        let now = prepared::now(&self.store.reader);
        let has_lost_changes = self.has_lost_changes(&applied, is_current)?;

        let reason = match compare(&self.files, &applied, &next, now, has_lost_changes).await {
            Comparison::Opens(openings) => HoldReason::Opens(names(&openings)),
            _ if awaits_handover => HoldReason::LacksOwnRules,
            Comparison::ClosesSsh => HoldReason::ClosesSsh,
            Comparison::Harmless => {
                tracing::info!(
                    "the store is new to this host, and closes at least as much as its last rules"
                );
                if has_lost_changes && let Some(enforced) = off_runtime(|| self.files.policy(&applied)) {
                    off_runtime(|| self.lost.keep(applied.last_time(), enforced, &next));
                }
                self.accept_store();
                return Ok(None);
            }
        };
        self.keep_rules(applied, reason).await.map(Some)
    }

    /// Whether the history contradicts the last enforced changes. The syncer asks before it passes events on, because a snapshot from the
    /// leader can replace the history at any time.
    pub(crate) fn is_history_replaced(&self) -> Result<bool, Fatal> {
        let changes_per_list = 1;
        self.applied.borrow().contradict(&self.store, changes_per_list)
    }

    pub(crate) fn node_name(&self) -> &str {
        &self.node_name
    }

    /// Records that the list at `revision` is passed on. The list has the effect of changes for which no event arrives, so these are read
    /// from the history.
    pub(crate) fn on_list(&mut self, revision: Revision, updates: &[Update]) -> Result<(), Fatal> {
        if let Err(error) = consent::end_for_image(&self.data_dir) {
            tracing::warn!("{error}");
        }

        self.follow_protection(updates);
        let recorded = self.applied.borrow().last_revision();
        let changes = self.store.changes_of_list(revision, recorded, self.endpoints.keys())?;

        let can_wait = false;
        self.record(self.with_changes(changes), can_wait);
        Ok(())
    }

    /// Records that these events are passed on as `updates`. `can_wait` says that a power cut may lose them, so the disk needs no record of
    /// them.
    pub(crate) fn on_events(
        &mut self,
        events: &[Arc<Event>],
        updates: &[Update],
        can_wait: bool,
    ) -> Result<(), Fatal> {
        self.follow_protection(updates);
        let applied = self.with_changes(self.store.changes_of_events(events)?);

        if *self.applied.borrow() != applied {
            self.record(applied, can_wait);
        }
        Ok(())
    }

    /// Whether the store continues the history that this host has enforced. Each difference between the store and the last rules is then a
    /// change that somebody has made on purpose.
    fn is_continued(&self, applied: &AppliedChanges, is_current: bool) -> Result<bool, Fatal> {
        let store_has_changes = if applied.is_lost {
            false
        } else if applied.cluster == self.cluster_id {
            !applied.are_missing(&self.store, is_current)?
        } else {
            self.store.recovered_at(&applied.cluster)?.is_some_and(|last| last >= applied.last_revision())
        };

        if !store_has_changes {
            return Ok(false);
        }
        if applied.member.is_none_or(|earlier| earlier == self.member) {
            return Ok(true);
        }

        // The host has joined again. If it had left, the cluster has deleted its protection, but nobody has asked to open it.
        let has_same_endpoint = match &applied.protection {
            Some(kept) => {
                let endpoint = self.store.endpoint(&kept.endpoint)?;
                endpoint.is_some_and(|record| record.create_revision.0 <= applied.last_revision())
            }
            None => true,
        };
        Ok(has_same_endpoint && (applied.node == self.node_name || faults::overlooks_new_name()))
    }

    /// Whether the store has lost changes that this host has enforced, as opposed to being a cluster that is new to the host.
    ///
    /// A store with lost changes must leave SSH open, and the host reports what else closes. The reason is that nobody sees a plan of that
    /// step when a member returns with an older disk, or when a later write ends the hold. In a new cluster, the plan of the join or of a
    /// later write has shown each limit of SSH.
    fn has_lost_changes(&self, applied: &AppliedChanges, is_current: bool) -> Result<bool, Fatal> {
        if applied.cluster == self.cluster_id {
            applied.are_missing(&self.store, is_current)
        } else if let Some(last) = self.store.recovered_at(&applied.cluster)? {
            Ok(last < applied.last_revision())
        } else {
            Ok(applied.is_lost && self.was_protected_before_join(applied)?)
        }
    }

    /// Whether the store had the endpoint of this host before it had this member, as a restored snapshot does.
    fn was_protected_before_join(&self, applied: &AppliedChanges) -> Result<bool, Fatal> {
        let Some(kept) = &applied.protection else { return Ok(false) };
        let endpoint = self.store.endpoint(&kept.endpoint)?;
        let member = self.store.reader.get(&records::member_key(self.member))?;

        // The first member of a restored cluster writes its record only after its start.
        Ok(endpoint.is_some_and(|endpoint| {
            member.is_none_or(|member| endpoint.create_revision < member.create_revision)
        }))
    }

    /// Records that this host keeps its rules, and returns its report.
    async fn keep_rules(
        &self,
        mut applied: AppliedChanges,
        reason: HoldReason,
    ) -> Result<LostChanges, Fatal> {
        if !applied.is_lost {
            if applied.protection.is_none() {
                applied.protection = self.protection_in_kernel().await;
            }
            applied.is_lost = true;
            let can_wait = false;
            self.record(applied.clone(), can_wait);
        }

        // The protection keeps its labels only in a related or empty cluster. Elsewhere they could give this host access to the ports of
        // other hosts.
        let keeps_labels = applied.cluster == self.cluster_id
            || self.store.recovered_at(&applied.cluster)?.is_some()
            || self.store.reader.count(&Key::from(MEMBERS), 2) < 2;
        if !keeps_labels && let Some(kept) = &mut applied.protection {
            kept.labels.retain(|key, _| protection::is_setting(key));
        }

        let closes_ssh = matches!(reason, HoldReason::ClosesSsh);
        let opens = reason.into_opens();
        Ok(LostChanges {
            last_change: applied.last_time(),
            protection: applied.protection,
            opens,
            closes_ssh,
        })
    }

    /// The protection of a host that has no record of it: the endpoint in the kernel, and the present SSH ports. From these, `cluster
    /// resume` can only give the host a plain protection.
    async fn protection_in_kernel(&self) -> Option<KeptProtection> {
        let endpoint = self.files.endpoint_in_kernel().await?;
        let ssh_ports = Vec::from_iter(off_runtime(host::ssh_ports));

        Some(KeptProtection { endpoint, ssh_ports, ..KeptProtection::default() })
    }

    /// The record of this host with these further changes, and with its present protection.
    fn with_changes(&self, changes: Vec<(Class, Change)>) -> AppliedChanges {
        let mut applied = self.applied.borrow().clone();
        for (class, change) in changes {
            applied.add(class, change);
        }

        applied.member = Some(self.member);
        applied.node.clone_from(&self.node_name);
        applied.protection = self.protection();
        applied
    }

    /// Makes `applied` the current record, and passes it to the task that writes the files. With `can_wait`, the new changes alone cause no
    /// write to the disk.
    fn record(&self, mut applied: AppliedChanges, can_wait: bool) {
        let earlier = self.applied.borrow().clone();
        applied.durable_changes = earlier.durable_changes + u64::from(!can_wait);
        applied.deferred_after = can_wait.then(|| earlier.deferred_after.unwrap_or(earlier.last_revision()));

        self.files.announce(&applied);
        self.applied.send_replace(applied);
    }

    /// Keeps `endpoints` and `ssh` up to date.
    fn follow_protection(&mut self, updates: &[Update]) {
        let settings = protection::configuration_key(&self.node_name);
        for update in updates {
            match update {
                Update::Set(object) => match &**object {
                    AnyResource::HostEndpoint(endpoint) => {
                        self.endpoints.remove(&endpoint.metadata.name);
                        if endpoint.spec.node == self.node_name && !endpoint.is_observed() {
                            self.endpoints.insert(endpoint.metadata.name.clone(), endpoint.clone());
                        }
                    }
                    AnyResource::FelixConfiguration(own) if own.metadata.name == settings.name => {
                        self.ssh = Ssh::of(own);
                    }
                    _ => {}
                },
                // Only the endpoints of other hosts stay encoded.
                Update::Deleted(key) | Update::Encoded { key, .. } if key.kind == Kind::HostEndpoint => {
                    drop(self.endpoints.remove(&key.name))
                }
                Update::Deleted(key) if *key == settings => self.ssh = Ssh::default(),
                _ => {}
            }
        }
    }

    /// What `cluster resume` needs to protect this host again. It uses the endpoint of `protect`, or else one that was written in YAML.
    fn protection(&self) -> Option<KeptProtection> {
        let endpoint =
            self.endpoints.values().max_by_key(|endpoint| protection::is_own_endpoint(endpoint))?;

        // The labels alone do not show the default, or an inherited setting.
        let mut labels = endpoint.metadata.labels.clone();
        if endpoint.is_protected() {
            labels.insert(FORWARD.to_owned(), Forwarding::of(endpoint).value().to_owned());
        }

        Some(KeptProtection {
            endpoint: endpoint.metadata.name.clone(),
            labels,
            ssh_ports: self.ssh.ports.iter().copied().collect(),
            ssh_from: self.ssh.from.clone(),
            ssh_on: self.ssh.on.clone(),
            guests: endpoint.spec.guest_bridges.clone(),
        })
    }
}

/// Whether this host has ever enforced the rules of its cluster as `member`. From then on, the consent of a join has no effect.
pub fn has_followed(data_dir: &Path, member: MemberId) -> bool {
    let path = data_dir.join(layout::DATAPLANE).join(layout::APPLIED);
    let applied: Option<AppliedChanges> = files::read_json(&path).unwrap_or_default();

    applied.is_some_and(|applied| applied.member == Some(member))
}

/// Why this host would keep its rules after a restore, as the words that follow "the snapshot would". Its node is stopped, and has the
/// name `node` in the records of the snapshot.
pub async fn objection_to_snapshot(files: &GuardFiles, node: &str, records: Vec<Record>) -> Option<String> {
    let now = OffsetDateTime::now_utc().into();
    let applied = files.changes().unwrap_or_else(|| AppliedChanges::unknown(now));
    let snapshot = PolicyCopy::of_records(node, records);
    let must_keep_ssh = applied.is_lost && snapshot.has_endpoint_of(applied.protection.as_ref());

    match compare(files, &applied, &snapshot, now, must_keep_ssh).await {
        Comparison::Opens(openings) => Some(format!("open: {}", names(&openings))),
        Comparison::ClosesSsh => Some("close SSH for some clients".to_owned()),
        Comparison::Harmless => None,
    }
}

/// Compares `next` with the last rules of this host.
async fn compare(
    files: &GuardFiles,
    applied: &AppliedChanges,
    next: &PolicyCopy,
    now: Time,
    must_keep_ssh: bool,
) -> Comparison {
    let checks = Checks { openings: files.closes_anything().await, ssh: must_keep_ssh };
    if !checks.openings && !checks.ssh {
        return Comparison::Harmless;
    }

    off_runtime(|| match files.policy(applied) {
        Some(enforced) => enforced.compare(next, now, checks),
        None if checks.openings => Comparison::unknown(),
        None => Comparison::Harmless,
    })
}

fn names(openings: &BTreeSet<Opening>) -> String {
    first_names(openings.iter().map(Opening::to_string), NAMED_MAX)
}
