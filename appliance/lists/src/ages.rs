//! Collects, for `status`, when each address list has last changed, and how its last download has ended.

use std::collections::BTreeMap;

use appliance_planner::list_source::PART_PREFIX;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::blocks::LIST;
use appliance_resources::blocks::list_age::ListAge;
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::{Kind, ObjectMeta, ResourceKey};
use appliance_storage::{Key, Revision};
use serde::Deserialize;

use crate::state::Followed;

/// One of the GlobalNetworkSets that store a list. Its networks are not decoded.
#[derive(Deserialize)]
struct Part {
    metadata: ObjectMeta,
}

/// All stored lists, and those that wait for their first download.
pub fn all(registry: &Registry) -> Result<Vec<ListAge>, ApiError> {
    let mut ages = BTreeMap::new();
    for (name, revision) in last_changes(registry)? {
        let time = registry.history().outline(revision)?.map(|outline| Time(outline.author.time / 1_000));
        let changed = time.filter(|time| *time >= EARLIEST.into()).map(|time| time.to_string());
        ages.insert(name.clone(), ListAge { name, changed, ..ListAge::default() });
    }

    for list in Followed::all(registry.reader())? {
        let last = list.last();
        let age = ages.entry(list.name.clone()).or_default();
        age.name = list.name;
        age.every_seconds = Some(list.spec.period().as_secs());
        age.downloaded = last.succeeded.map(|seconds| Time(seconds).to_string());
        age.problem_parts = last.problem().unwrap_or_default();
        age.problem = last.problem;
        age.left_out = last.left_out;
    }

    Ok(ages.into_values().collect())
}

/// The newest revision among the parts of each list, by the name of the list.
fn last_changes(registry: &Registry) -> Result<BTreeMap<String, Revision>, ApiError> {
    let prefix = Key::from(ResourceKey::global(Kind::GlobalNetworkSet, PART_PREFIX).path());

    let mut changes = BTreeMap::new();
    for key in registry.reader().keys_after(&prefix, Revision::ZERO) {
        let Some(record) = registry.reader().get(&key)? else { continue };
        let Ok(mut part) = serde_json::from_slice::<Part>(&record.value) else { continue };
        if let Some(name) = part.metadata.labels.remove(LIST) {
            let newest = changes.entry(name).or_insert(Revision::ZERO);
            *newest = record.mod_revision.max(*newest);
        }
    }
    Ok(changes)
}
