//! Reports the access that this host has lost because its cluster has lost changes.
//!
//! For example, the cluster is restored from a snapshot that lacks `allow 443/tcp`. The history guard lets the host follow, because the
//! store opens nothing and leaves SSH alone, so the port closes although nobody has seen a plan of that step. The host therefore keeps a
//! copy of its earlier policy, and reports what that copy allows and the store does not. The report ends when the rules are back, or when
//! an operator gives them up with `cluster resume`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use appliance_analysis::openings::{Opening, PolicyOfHost, openings};
use appliance_analysis::words;
use appliance_cluster::data_dir::files::{self, FileError, cannot};
use appliance_cluster::data_dir::layout;
use appliance_cluster::records::{self, MemberId, MemberRecord, record_store};
use appliance_registry::parallel::off_runtime;
use appliance_registry::policy_cache::prepared;
use appliance_registry::registry::Registry;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::{Kind, LostRules};
use appliance_storage::{Fatal, Revision};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::policy_copy::PolicyCopy;
use crate::keys::is_policy;

/// Upper limit for the copies. At the limit no further copy is kept, because the oldest ones have rules that the later ones lack.
const COPIES_MAX: usize = 4;

/// Upper limit for the rules that the report names.
const RULES_MAX: usize = 10;

/// How often a host with a report looks for a change of the store.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a comparison is so many times as long as that comparison, which limits the load in a cluster with many changes.
const PAUSE_FACTOR: u32 = 5;

/// An unchanged store is compared again after this time, because timed rules end.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The copies of earlier policies on the disk. The name of each file is the time of the last change in that policy.
///
/// The bans in a copy have a special meaning. They are not the bans of the earlier policy, which come and go. They are the bans that only
/// the next store had: those that somebody had lifted, and that have returned.
#[derive(Clone)]
pub(crate) struct LostPolicies {
    folder: PathBuf,
    changed: Arc<Notify>,
}

/// Compares the copies with the store.
pub(crate) struct LossReporter {
    pub(crate) policies: LostPolicies,
    pub(crate) registry: Registry,
    pub(crate) member: MemberId,
    pub(crate) node_name: String,
    pub(crate) report: watch::Sender<Option<Box<LostRules>>>,
}

impl LostPolicies {
    pub(crate) fn new(data_dir: &Path) -> LostPolicies {
        LostPolicies {
            folder: data_dir.join(layout::DATAPLANE).join(layout::LOST_RULES),
            changed: Arc::default(),
        }
    }

    /// Keeps the policy that this host is about to give up for `next`. The call blocks.
    pub(super) fn keep(&self, last_change: u64, enforced: PolicyCopy, next: &PolicyCopy) {
        let banned = BTreeSet::from_iter(enforced.bans.iter().map(|ban| ban.net));
        let bans = next.bans.iter().filter(|ban| !banned.contains(&ban.net)).copied().collect();
        let policy = PolicyCopy { bans, ..enforced };

        if self.times().len() < COPIES_MAX
            && let Err(error) = self.write(last_change, policy)
        {
            tracing::error!(
                "cannot report which rules this host loses with the changes of its cluster: {error}"
            );
        }
        self.changed.notify_one();
    }

    /// Deletes all copies, because an operator has accepted the rules of the cluster.
    pub(super) fn give_up(&self) {
        self.times().into_iter().for_each(|time| self.remove(time));
        self.changed.notify_one();
    }

    fn write(&self, last_change: u64, policy: PolicyCopy) -> Result<(), FileError> {
        let path = self.path(last_change);
        let mut content = Vec::new();
        policy.write(&mut content).map_err(cannot("write", &path))?;

        files::create_directory(&self.folder)?;
        files::write(&path, &content)
    }

    /// The names of the copies: for each, the time of its last change.
    fn times(&self) -> BTreeSet<u64> {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();

        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    fn read(&self, time: u64) -> Option<PolicyCopy> {
        PolicyCopy::read(BufReader::new(File::open(self.path(time)).ok()?))
    }

    fn remove(&self, time: u64) {
        if let Err(error) = files::remove(&self.path(time)) {
            tracing::warn!("{error}");
        }
    }

    fn path(&self, time: u64) -> PathBuf {
        self.folder.join(time.to_string())
    }
}

impl LossReporter {
    /// Runs until it is aborted.
    pub(crate) async fn run(self) {
        // After a crash, the store lacks changes until the log is applied.
        let _ = self.registry.reader().wait_applied(self.registry.raft().status().commit).await;

        loop {
            let start = Instant::now();
            let revision = self.registry.reader().revision();
            let lost = off_runtime(|| self.compare()).unwrap_or_else(|error| {
                tracing::warn!("cannot compare the store with the rules that this host has lost: {error}");
                self.report.borrow().clone()
            });
            self.report.send_replace(lost.clone());

            let Some(lost) = lost else {
                self.policies.changed.notified().await;
                continue;
            };
            sleep(start.elapsed() * PAUSE_FACTOR).await;
            tokio::select! {
                () = self.policies.changed.notified() => {}
                () = self.wait_for_change(revision, lost.last_change) => {}
                () = sleep(RECHECK_INTERVAL) => {}
            }
        }
    }

    /// Waits until the policy changes after the revision `after`, or until an operator gives the lost rules up.
    async fn wait_for_change(&self, after: Revision, last_change: u64) {
        let has_changed = || {
            let events = self.registry.reader().recent_events(after);
            events.is_none_or(|(_, events)| events.iter().any(|event| is_policy(&event.key)))
        };

        loop {
            sleep(CHECK_INTERVAL).await;
            if has_changed() || self.is_given_up(last_change) {
                return;
            }
        }
    }

    fn is_given_up(&self, last_change: u64) -> bool {
        let own = record_store::get_local::<MemberRecord>(
            self.registry.reader(),
            &records::member_key(self.member),
        );

        own.ok().flatten().is_some_and(|own| own.value.resumed == Some(last_change))
    }

    /// Returns the report, or `None` if nothing is lost any more. In that case, it also deletes the copies.
    fn compare(&self) -> Result<Option<Box<LostRules>>, Fatal> {
        let times = self.policies.times();
        let Some(&last_change) = times.last() else { return Ok(None) };
        let remove_all = || times.iter().for_each(|time| self.policies.remove(*time));
        if self.is_given_up(last_change) {
            remove_all();
            return Ok(None);
        }

        let now = prepared::now(self.registry.reader());
        let network = appliance_host::network::read().unwrap_or_default();
        let stored = PolicyCopy::of_store(&self.node_name, self.registry.reader(), self.registry.bans())?;
        let current = stored.prepare(now);

        let mut allowed = BTreeSet::new();
        let mut rules = BTreeSet::new();
        for copy in times.iter().filter_map(|time| self.policies.read(*time)) {
            let earlier = copy.prepare(now);

            // Of the stored bans, only those that have returned count as a loss.
            let returned = BTreeSet::from_iter(copy.bans.iter().map(|ban| ban.net));
            let bans = Vec::from_iter(stored.bans.iter().filter(|ban| returned.contains(&ban.net)).copied());
            let present = PolicyOfHost { bans: &bans, ..stored.of_host(&current) };
            let former = PolicyOfHost { bans: &[], ..copy.of_host(&earlier) };

            // The lost access is what a step back from the present policy to the former one would open.
            allowed.extend(openings(present, former, &network, now));

            // Name the rules that the store lacks.
            let policies = [Kind::GlobalNetworkPolicy, Kind::NatPolicy].map(|kind| earlier.of_kind(kind));
            let missing =
                policies.into_iter().flatten().filter(|policy| current.object(&policy.key()).is_none());
            rules.extend(
                missing.map(|policy| words::title(policy).unwrap_or_else(|| policy.key().to_string())),
            );
        }

        if allowed.is_empty() {
            remove_all();
            return Ok(None);
        }
        let allowed = first_names(allowed.iter().map(Opening::to_string), NAMED_MAX);
        Ok(Some(Box::new(LostRules { last_change, allowed, rules: first_names(&rules, RULES_MAX) })))
    }
}
