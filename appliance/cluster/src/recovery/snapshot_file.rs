//! Summarises a snapshot file for `appliance ctl snapshot status`, so that an operator can choose the file to restore. The summary has the
//! file's date, its hosts and its number of rules.

use std::collections::BTreeSet;
use std::path::Path;

use appliance_planner::as_command::is_shared;
use appliance_protocol::snapshot::{SnapshotFile, SnapshotSummary};
use appliance_resources::expiry::Time;
use appliance_resources::protection::COMMAND;
use appliance_resources::{AnyResource, Kind, ResourceKey};
use appliance_storage::{Key, SnapshotContents, read_contents};

use crate::recovery::OperatorError;

/// The kinds that the description counts or names.
const KINDS: [Kind; 5] =
    [Kind::Node, Kind::HostEndpoint, Kind::GlobalNetworkPolicy, Kind::NetworkPolicy, Kind::NatPolicy];

/// Verifies a snapshot file and describes it. Its date is that of its newest change, which a copy of the file keeps.
pub fn describe(file: &Path) -> Result<SnapshotSummary, OperatorError> {
    let SnapshotContents { info, changed, records } = read(file, |key| described_key(key).is_some())?;

    let mut hosts = BTreeSet::new();
    let mut with_endpoint = BTreeSet::new();
    let mut rules = 0;
    for record in records {
        let Some(key) = described_key(&record.key) else { continue };
        if key.kind == Kind::Node {
            hosts.insert(key.name);
            continue;
        }
        match AnyResource::from_stored(key.kind, &record.value) {
            Some(AnyResource::HostEndpoint(endpoint)) => {
                with_endpoint.insert(endpoint.spec.node);
            }
            Some(policy) => rules += count_rules(&policy),
            None => {}
        }
    }

    Ok(SnapshotSummary {
        file: SnapshotFile {
            cluster: info.cluster.map(|cluster| cluster.to_string()),
            revision: info.revision.0,
            compacted: info.compacted.0,
            applied: info.applied,
            records: info.records,
            bytes: info.bytes,
            chain: info.history_hash.to_string(),
        },
        date: changed.map(|milliseconds| Time(milliseconds / 1_000).to_string()),
        hosts_without_endpoint: hosts.difference(&with_endpoint).cloned().collect(),
        hosts: Vec::from_iter(hosts),
        rules,
    })
}

/// Verifies a file, and reads the wanted records. The error names the file.
pub(super) fn read(file: &Path, wanted: impl Fn(&Key) -> bool) -> Result<SnapshotContents, OperatorError> {
    read_contents(file, wanted).map_err(|error| format!("{}: {error}", file.display()).into())
}

fn described_key(key: &Key) -> Option<ResourceKey> {
    ResourceKey::parse(key.as_str()?).filter(|key| KINDS.contains(&key.kind))
}

/// Counts rules as the user has written them. The policy of one command, such as `allow`, counts as one rule even if it needs several. The
/// shared policies that `protect` adds do not count.
fn count_rules(policy: &AnyResource) -> usize {
    if is_shared(policy) {
        0
    } else if policy.kind() == Kind::NatPolicy || policy.meta().annotations.contains_key(COMMAND) {
        1
    } else {
        policy.rules().count()
    }
}
