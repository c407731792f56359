//! Reads the rules that a host enforces while it follows no store: its node is stopped, or the history guard holds it.
//!
//! The plan of a join, a restore or `cluster resume` compares these *last rules* with the next store. For `cluster resume`, a member asks
//! each held host, which answers with the [`Difference`] between its last rules and its store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_analysis::evaluator::Changes;
use appliance_analysis::replacement::Replacement;
use appliance_registry::options::Freshness;
use appliance_registry::parallel::off_runtime;
use appliance_registry::policy_cache::prepared;
use appliance_registry::registry::Registry;
use appliance_registry::stored;
use appliance_resources::compact::CollectMap;
use appliance_resources::{AnyResource, KeptProtection, ResourceKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;

use super::guard_files::GuardFiles;
use super::policy_copy::PolicyCopy;

/// How long the answers of the hosts may take.
pub const TIME_LIMIT: Duration = Duration::from_secs(8);

/// Maximum size of an answer.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// An answer needs memory for two policies, so a host prepares one at a time.
static RUNNING: Semaphore = Semaphore::const_new(1);

/// What a host has enforced last.
#[derive(Default)]
pub struct LastRules {
    /// Empty if the rules close nothing.
    pub policy: PolicyCopy,
    /// What `cluster resume` puts back if the next store lacks it.
    pub protection: Option<KeptProtection>,
    /// Whether the history guard holds the host.
    pub is_held: bool,
}

/// Asks some hosts how their last rules differ from their store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastRulesQuestion {
    pub nodes: BTreeSet<String>,
    /// The revision of the member that asks.
    pub revision: u64,
}

/// The form in which a host sends a [`Replacement`]. For the path of each object that differs, it has two versions: that in the last rules,
/// and that in the store.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Difference(BTreeMap<String, [Option<Value>; 2]>);

impl LastRules {
    /// `None` if the host has rules, but no copy of their policy.
    pub async fn read(files: &GuardFiles) -> Option<LastRules> {
        if !files.closes_anything().await {
            return Some(LastRules::default());
        }

        let applied = files.changes()?;
        let policy = off_runtime(|| files.policy(&applied))?;
        Some(LastRules { policy, protection: applied.protection, is_held: applied.is_lost })
    }
}

impl LastRulesQuestion {
    /// Returns an `Option<Difference>` as JSON. It is `None` if the host cannot compare its rules, or if too much differs.
    pub(crate) async fn answer(self, files: GuardFiles, registry: Registry, node: String) -> Vec<u8> {
        let encode = |answer: Option<Difference>| serde_json::to_vec(&answer).unwrap_or_default();
        let difference = tokio::time::timeout(TIME_LIMIT, self.compare(&files, &registry, &node)).await;

        let answer = encode(difference.ok().flatten());
        if answer.len() > ANSWER_BYTES_MAX { encode(None) } else { answer }
    }

    async fn compare(&self, files: &GuardFiles, registry: &Registry, node: &str) -> Option<Difference> {
        registry.wait_until_fresh(Freshness::NotOlderThan(self.revision)).await.ok()?;
        let _turn = RUNNING.acquire().await.ok()?;
        let last = LastRules::read(files).await?.policy;

        off_runtime(|| {
            let now = prepared::now(registry.reader());
            let next = PolicyCopy::of_store(node, registry.reader(), registry.bans()).ok()?;
            let replacement =
                Replacement::new(last.of_host(&last.prepare(now)), next.of_host(&next.prepare(now)), now);
            Some(Difference::of(&replacement))
        })
    }
}

impl Difference {
    fn of(Replacement { before, after }: &Replacement) -> Difference {
        let value = |changes: &Changes, key| changes.get(key)?.as_ref().map(AnyResource::to_value);

        Difference(
            before.keys().map(|key| (key.path(), [value(before, key), value(after, key)])).collect_map(),
        )
    }

    /// Decodes the objects. `None` if one is not valid, which must be expected because a restricted host can send anything.
    pub fn into_replacement(self) -> Option<Replacement> {
        let mut replacement = Replacement::default();
        for (path, [before, after]) in self.0 {
            let key = ResourceKey::parse(&path)?;
            let decode = |value: Option<Value>| match value {
                Some(value) => {
                    stored::decode_unstored(value).ok().filter(|object| object.key() == key).map(Some)
                }
                None => Some(None),
            };

            replacement.before.insert(key.clone(), decode(before)?);
            replacement.after.insert(key.clone(), decode(after)?);
        }
        Some(replacement)
    }
}
