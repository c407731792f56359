//! Answers the question of a member about the open connections of this host that the policy denies.
//!
//! For a preview, the node lists the connections that a change would deny. For `sever`, it waits until the kernel enforces the stored
//! policy, and ends the connections that this policy denies. This file does the waiting and limits the load; `denied` evaluates the
//! connections. An error is a phrase that follows the name of the node, such as "does not have revision 7 yet".

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use appliance_analysis::evaluator::{Changes, Host};
use appliance_dataplane::dns::Names;
use appliance_registry::expanded_change::ExpandedChange;
use appliance_registry::options::Freshness;
use appliance_registry::parallel;
use appliance_registry::policy_cache::changes;
use appliance_registry::policy_cache::prepared::object_key;
use appliance_registry::registry::Registry;
use appliance_resources::compact::CollectMap;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{EnforcementState, Kind, NodeReportStatus, ResourceKey, TrialState};
use appliance_storage::{Key, Revision};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::denied;
use super::messages::{Found, Purpose, Search, SearchReply};
use crate::keys::is_needed;

/// Upper limit for the searches that run or wait.
static SEARCHES: Semaphore = Semaphore::const_new(8);

/// One search runs at a time, because it needs memory for all policies and connections.
static RUNNING: Mutex<()> = Mutex::const_new(());

/// What a search needs of this node.
#[derive(Clone)]
pub struct LocalConnections {
    pub registry: Registry,
    pub node_name: String,
    pub always_open: watch::Receiver<AlwaysOpen>,
    pub report: watch::Receiver<NodeReportStatus>,
    pub dns: Names,
}

impl LocalConnections {
    /// Searches in the background, and calls `answer` with the encoded [`SearchReply`].
    pub fn answer(&self, search: Search, answer: impl FnOnce(Vec<u8>) + Send + 'static) {
        if search.nodes.as_ref().is_some_and(|nodes| !nodes.contains(&self.node_name)) {
            return;
        }

        let local = self.clone();
        tokio::spawn(async move {
            // A preview is given up when the asking member stops waiting. Severing has an effect, so it continues until the longer limit
            // that each calculation has.
            let reply = match search.purpose {
                Purpose::Sever => local.search(search).await,
                Purpose::Preview { .. } => {
                    let limit = search.purpose.time_limit();
                    let late = |_| Err(format!("did not answer within {}s", limit.as_secs()));
                    timeout(limit, local.search(search)).await.unwrap_or_else(late)
                }
            };
            answer(serde_json::to_vec(&reply).unwrap_or_default());
        });
    }

    /// Waits for the policy that the search needs, and then searches.
    pub async fn search(self, search: Search) -> SearchReply {
        if self.report.borrow().state == EnforcementState::Disabled {
            return Ok(Found::default());
        }

        let _permit = SEARCHES.try_acquire().map_err(|_| "is busy with other such questions")?;
        let fresh = self.registry.wait_until_fresh(Freshness::NotOlderThan(search.revision)).await;
        fresh.map_err(|_| format!("does not have revision {} yet", search.revision))?;

        let running = RUNNING.lock().await;
        let changes = match &search.purpose {
            Purpose::Preview { objects, delete } => changes::of_request(objects, delete)
                .map_err(|error| format!("cannot read the change: {error}"))?,
            Purpose::Sever => {
                self.wait_enforced(&search).await?;
                Changes::new()
            }
        };

        // A search without a change is about the stored policy, whatever is on trial.
        let change = if changes.is_empty() {
            ExpandedChange { local: self.registry.local_rules().changes(), ..ExpandedChange::default() }
        } else {
            self.registry.expand(changes).map_err(|error| format!("cannot read the change: {error}"))?
        };

        let found = parallel::calculate(move |may_continue| {
            let _running = running;
            // The policy is not kept: most hosts need it only for this answer.
            let stored = self
                .registry
                .temporary_policy()
                .map_err(|error| format!("cannot read the policy: {error}"))?;

            // If the policy has changed again since the question, another user may be in the middle of a change. Severing under that policy
            // could end connections that are meant to stay.
            let later = search.revision.saturating_add(1)..=stored.revision.0;
            let is_policy_object = |key: &Key| object_key(key).is_some();
            if matches!(search.purpose, Purpose::Sever) && self.last_change(later, is_policy_object).is_some()
            {
                return Err("has ended nothing, because the policy has changed again".to_owned());
            }

            let always_open = self.always_open.borrow().clone();
            let protected = protected_interfaces(&self.report.borrow(), &change.changes);
            denied::search(
                &change.states(&stored.policy),
                Host { name: self.node_name, always_open, protected, ..Host::default() },
                &self.dns,
                &search,
                may_continue,
            )
            .map_err(|error| format!("cannot read its connections: {error}"))
        });
        found.await.map_err(|error| format!("has failed: {}", error.message))?
    }

    /// Waits until the kernel enforces the stored policy. Otherwise a client could connect again, or lose an allowed connection.
    async fn wait_enforced(&self, search: &Search) -> Result<(), String> {
        if let Some(trial) = self.registry.open_trial_name().map_err(|error| error.to_string())? {
            return Err(format!("enforces trial {trial}; confirm or abort it first"));
        }
        self.wait_reported(search.revision, search.purpose.time_limit() / 2).await?;
        let report = self.report.borrow();
        match (&report.state, &report.trial) {
            (_, Some(trial)) if trial.state == TrialState::InForce => {
                Err(format!("enforces trial {}; confirm or abort it first", trial.name))
            }
            (EnforcementState::Enforcing, _) => Ok(()),
            (state, _) => Err(format!("is in the state {state:?}")),
        }
    }

    /// Waits until the kernel has the policy of this revision, or a later one.
    pub(crate) async fn wait_reported(&self, revision: u64, time_limit: Duration) -> Result<(), String> {
        let mut report = self.report.clone();
        let mut needed = revision;

        // The block yields `None` if one of its steps fails. It also sets `needed` to the revision that the error names.
        let reached = async {
            self.registry.wait_until_fresh(Freshness::NotOlderThan(revision)).await.ok()?;

            // The dataplane does not report a revision that has no effect on the kernel. So wait for the last one that has.
            let (local, reported) = (self.clone(), report.borrow().revision);
            let last = spawn_blocking(move || local.last_change(reported..=revision, is_needed));
            needed = last.await.ok()?.unwrap_or(reported);
            report.wait_for(|report| report.revision >= needed).await.ok().map(drop)
        };

        let reached = timeout(time_limit, reached).await.ok().flatten();
        reached.ok_or_else(|| format!("does not enforce revision {needed} yet"))
    }

    /// The last of these revisions that changes a key of interest.
    fn last_change(&self, revisions: RangeInclusive<u64>, is_of_interest: fn(&Key) -> bool) -> Option<u64> {
        revisions.rev().find(|revision| {
            let outline = self.registry.reader().outline(Revision(*revision)).ok().flatten();
            outline.is_some_and(|outline| outline.changes.iter().any(|change| is_of_interest(&change.key)))
        })
    }
}

/// The name of the HostEndpoint that the kernel applies to each interface, by interface. Endpoints in `changes` are left out.
pub(crate) fn protected_interfaces(report: &NodeReportStatus, changes: &Changes) -> BTreeMap<String, String> {
    let unchanged = report.endpoints.iter().filter(|endpoint| {
        endpoint.kind == Kind::HostEndpoint.name()
            && !changes.contains_key(&ResourceKey::global(Kind::HostEndpoint, &endpoint.name))
    });
    unchanged
        .flat_map(|endpoint| endpoint.interfaces.iter().map(|name| (name.clone(), endpoint.name.clone())))
        .collect_map()
}
