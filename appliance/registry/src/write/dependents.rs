//! Finds what the deletion of an object means for its *dependents*. A Node is deleted with its endpoints and settings. A tier can be
//! deleted only if it has no policies. Deleting the open trial also deletes its record, which ends it.
//!
//! The transaction fails if an endpoint or policy was written since the check, so an endpoint that moves to another node in between is
//! kept.

use std::collections::BTreeMap;

use appliance_resources::{Kind, ResourceKey, Status};
use appliance_storage::{Compare, Key, Reader, Record, Revision};
use serde::Deserialize;

use crate::error::ApiError;
use crate::open_trial;
use crate::selection::Selection;
use crate::write::admission;

/// What is deleted together with an object.
#[derive(Clone, Debug, Default)]
pub struct Cascade {
    /// Deleted in the transaction of the object if they fit into it, otherwise in transactions before it.
    pub dependents: Vec<Record>,
    /// Always deleted in the transaction of the object.
    pub(crate) keys: Vec<Key>,
    /// Compares that fail if a dependent was written after the dependents were listed. Every transaction contains them.
    pub(crate) guard: Vec<Compare>,
}

/// The state of an object after a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum After {
    Written,
    Deleted,
    /// It has finalizers, so it is still there, and enforced.
    Deleting,
}

/// The stored endpoints by the names of their nodes. A transaction that deletes many Nodes reads them only once.
pub(crate) struct Endpoints {
    by_node: BTreeMap<String, Vec<Record>>,
    /// Compares that fail if an endpoint was written since, because it may have moved to a node or away from it.
    guard: Vec<Compare>,
}

/// The dependents of an object, or the reason why it cannot be deleted.
pub fn dependents(reader: &Reader, key: &ResourceKey) -> Result<Cascade, ApiError> {
    dependents_except(reader, key, &BTreeMap::new(), &mut None)
}

/// Like [`dependents`], for a deletion in a transaction with many objects. `changed` has the objects of that transaction, and
/// `endpoints` keeps what its earlier deletions have read.
///
/// The transaction must list the endpoints of a Node itself, or the deletion is refused. Deleting an endpoint opens an interface, so a
/// person should have read its name.
pub(crate) fn remaining_dependents(
    reader: &Reader,
    key: &ResourceKey,
    changed: &BTreeMap<Key, After>,
    endpoints: &mut Option<Endpoints>,
) -> Result<Cascade, ApiError> {
    let cascade = dependents_except(reader, key, changed, endpoints)?;
    match cascade.dependents.iter().find(|dependent| !changed.contains_key(&dependent.key)) {
        None => Ok(cascade),
        Some(dependent) => {
            let name = dependent.key.as_str().and_then(ResourceKey::parse).map(|key| key.to_string());
            let why = format!("delete {} in the same transaction", name.unwrap_or_default());
            Err(Status::conflict_because(key.kind, &key.name, &why).into())
        }
    }
}

/// Finds the dependents, and ignores the policies of a tier that the transaction deletes or writes. Writing a policy into a deleted tier is
/// refused elsewhere.
fn dependents_except(
    reader: &Reader,
    key: &ResourceKey,
    changed: &BTreeMap<Key, After>,
    endpoints: &mut Option<Endpoints>,
) -> Result<Cascade, ApiError> {
    match key.kind {
        Kind::Tier => {
            Ok(Cascade { guard: check_tier_is_empty(reader, &key.name, changed)?, ..Cascade::default() })
        }
        Kind::Node => {
            let read = endpoints.take().map_or_else(|| Endpoints::read(reader), Ok)?;
            dependents_of_node(reader, &key.name, endpoints.insert(read))
        }
        Kind::Trial => record_of_trial(reader, &key.name),
        _ => Ok(Cascade::default()),
    }
}

/// Refuses a tier that has policies of any kind. The returned compares fail if a policy was written since.
fn check_tier_is_empty(
    reader: &Reader,
    tier: &str,
    changed: &BTreeMap<Key, After>,
) -> Result<Vec<Compare>, ApiError> {
    let policies = Kind::ALL.iter().copied().filter(|kind| kind.has_field("spec.tier"));
    policies
        .map(|kind| {
            let in_tier =
                Selection::parse(kind, "", &format!("spec.tier={tier}")).map_err(Status::internal)?;
            let prefix = Key::from(ResourceKey::prefix(kind, None));
            let (revision, policies) = reader.list(&prefix)?;
            let stays = |policy: &Record| matches!(changed.get(&policy.key), None | Some(After::Deleting));
            match policies.iter().any(|policy| stays(policy) && in_tier.selects(policy)) {
                true => Err(admission::tier_in_use(tier)),
                false => Ok(Compare::NoneNewer { prefix, than: revision }),
            }
        })
        .collect()
}

impl Endpoints {
    fn read(reader: &Reader) -> Result<Endpoints, ApiError> {
        let mut endpoints = Endpoints { by_node: BTreeMap::new(), guard: Vec::new() };
        for kind in [Kind::HostEndpoint, Kind::WorkloadEndpoint] {
            let prefix = Key::from(ResourceKey::prefix(kind, None));
            let (revision, records) = reader.list(&prefix)?;
            endpoints.guard.push(Compare::NoneNewer { prefix, than: revision });

            for record in records {
                if let Some(node) = node_of(&record.value) {
                    endpoints.by_node.entry(node).or_default().push(record);
                }
            }
        }
        Ok(endpoints)
    }
}

/// The endpoints, settings and report of a node.
fn dependents_of_node(reader: &Reader, node: &str, endpoints: &Endpoints) -> Result<Cascade, ApiError> {
    let dependents = endpoints.by_node.get(node).cloned().unwrap_or_default();
    let mut cascade = Cascade { dependents, keys: Vec::new(), guard: endpoints.guard.clone() };

    let settings = Key::from(ResourceKey::global(Kind::FelixConfiguration, format!("node.{node}")).path());
    let stored = reader.get(&settings)?;
    let equals = stored.as_ref().map_or(Revision::ZERO, |stored| stored.mod_revision);
    cascade.dependents.extend(stored);
    cascade.guard.push(Compare::ModRevision { key: settings, equals });

    cascade.keys.push(Key::from(ResourceKey::global(Kind::NodeReport, node).path()));
    Ok(cascade)
}

/// The record of the open trial. Without it, the trial has ended.
fn record_of_trial(reader: &Reader, trial: &str) -> Result<Cascade, ApiError> {
    let open = open_trial::read(reader)?.filter(|open| open.value.name == trial);
    let Some(open) = open else { return Ok(Cascade::default()) };
    Ok(Cascade { guard: vec![open.unchanged()], keys: vec![open.key], ..Cascade::default() })
}

fn node_of(endpoint: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Endpoint {
        spec: Spec,
    }
    #[derive(Deserialize)]
    struct Spec {
        node: String,
    }
    serde_json::from_slice::<Endpoint>(endpoint).ok().map(|endpoint| endpoint.spec.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_read_from_the_stored_endpoint() {
        assert_eq!(node_of(br#"{"metadata":{},"spec":{"node":"n1","x":1}}"#).as_deref(), Some("n1"));
        assert_eq!(node_of(b"{}"), None);
    }
}
