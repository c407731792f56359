//! Remembers that the trial of a `protect` has expired, so that `status` can report it until the next `protect` or `unprotect` of the host.
//!
//! A script can start such a trial and never confirm it, which leaves the host without that protection. Each host has a record of its own,
//! because the store keeps only the last few Trial objects.

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::records::record_store::{self, RecordStore, Versioned};
use appliance_cluster::records::{self, EXPIRED_PROTECTIONS};
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::protection::{self, Ssh};
use appliance_resources::{AnyResource, ResourceKey};
use appliance_storage::{Author, Key, Op, Reader};
use serde::{Deserialize, Serialize};

use crate::error::ApiError;
use crate::open_trial::{self, OpenTrial};
use crate::registry::Registry;

/// The record of one host.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExpiredProtection {
    host: String,
    trial: String,
    /// Whether the host had the endpoint of an earlier `protect`.
    had_endpoint: bool,
}

/// The key of the record of a host. `protect` and `unprotect` delete it.
pub fn key(host: &str) -> Key {
    Key::from(format!("{EXPIRED_PROTECTIONS}{host}"))
}

/// The hosts whose last `protect` has expired, each with the name of that trial.
pub fn by_host(registry: &Registry) -> Result<BTreeMap<String, String>, ApiError> {
    let mut expired = BTreeMap::new();
    for record in store(registry).list_local(EXPIRED_PROTECTIONS)? {
        if !is_obsolete(registry.reader(), &record)? {
            expired.insert(record.value.host, record.value.trial);
        }
    }

    if let Some(open) = open_trial::read(registry.reader())? {
        // The leader writes the records some seconds after the end, and only with a quorum.
        if registry.trial_clock().time_left(&open).is_zero() {
            for host in protected_hosts(registry, &open.value) {
                expired.insert(host, open.value.name.clone());
            }
        } else if !expired.is_empty() {
            // The open trial is the next `protect` of these hosts.
            for host in protected_hosts(registry, &open.value) {
                expired.remove(&host);
            }
        }
    }

    Ok(expired)
}

/// The operations that store a record for each host that an expiring trial would have protected.
pub(crate) fn writes(registry: &Registry, trial: &OpenTrial) -> Result<Vec<Op>, ApiError> {
    let mut writes = Vec::new();
    for host in protected_hosts(registry, trial) {
        let had_endpoint = registry.reader().contains(&Key::from(protection::endpoint_key(&host).path()));
        let record = ExpiredProtection { host, trial: trial.name.clone(), had_endpoint };
        writes.push(record_store::put(key(&record.host), &record)?);
    }
    Ok(writes)
}

/// Deletes the obsolete records. Otherwise a record would count again after the deletion of the newer endpoint.
pub(crate) async fn delete_obsolete(registry: &Registry, author: &Author) -> Result<(), ApiError> {
    let store = store(registry);
    for record in store.list_local(EXPIRED_PROTECTIONS)? {
        if is_obsolete(registry.reader(), &record)? {
            store.txn(author.clone(), vec![record.unchanged()], vec![Op::Delete { key: record.key }]).await?;
        }
    }
    Ok(())
}

/// Whether the host has left, or its protection has changed since the record was written. A client that writes the objects directly does
/// not delete the record.
fn is_obsolete(reader: &Reader, record: &Versioned<ExpiredProtection>) -> Result<bool, ApiError> {
    let host = &record.value.host;
    let revision_of = |key: ResourceKey| {
        reader.get(&Key::from(key.path())).map(|found| found.map(|found| found.mod_revision))
    };
    let endpoint = revision_of(protection::endpoint_key(host))?;
    let configuration = revision_of(protection::configuration_key(host))?;

    let last_change = endpoint.max(configuration);
    let was_protected = last_change.is_some_and(|revision| revision > record.revision);
    let was_unprotected = record.value.had_endpoint && endpoint.is_none();
    Ok(was_protected || was_unprotected || !reader.contains(&records::name_key(host)))
}

/// The hosts that a trial protects. The trial of a command names them. Any other trial has only objects, so then a host counts if the
/// trial closes its endpoint, or sets its SSH ports.
fn protected_hosts(registry: &Registry, trial: &OpenTrial) -> BTreeSet<String> {
    if let Some(hosts) = &trial.protects {
        return hosts.clone();
    }

    let closes_already = |key: &ResourceKey| {
        let stored = registry.current(key).map(|current| current.resource);
        matches!(stored, Ok(AnyResource::HostEndpoint(endpoint)) if !endpoint.is_observed())
    };

    let mut hosts = BTreeSet::new();
    // A trial that this version cannot read must still expire.
    for (key, object) in registry.trial_changes(&trial.name).unwrap_or_default() {
        match object {
            Some(AnyResource::HostEndpoint(endpoint))
                if protection::is_own_endpoint(&endpoint) && !closes_already(&key) =>
            {
                hosts.insert(endpoint.spec.node);
            }
            Some(AnyResource::FelixConfiguration(own)) if !Ssh::of(&own).ports.is_empty() => {
                if let Some(host) = key.name.strip_prefix(NODE_PREFIX) {
                    hosts.insert(host.to_owned());
                }
            }
            _ => {}
        }
    }

    hosts.retain(|host| registry.reader().contains(&records::name_key(host)));
    hosts
}

fn store(registry: &Registry) -> RecordStore {
    RecordStore::new(registry.raft().clone(), registry.reader().clone())
}
