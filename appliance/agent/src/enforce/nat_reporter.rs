//! Reports the DNAT rules of this host's other tables to the cluster, so that traces and PolicyTests know its published ports.
//!
//! A host without an endpoint reports none, because all its ports are open anyway.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::record_store::{self, RecordStoreError};
use appliance_cluster::records::{self, NatRecord};
use appliance_consensus::transport::RESTRICTED_COMMAND_BYTES_MAX;
use appliance_dataplane::nat::NatReader;
use appliance_registry::stored;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::nat::NatRule;
use appliance_resources::{
    AnyResource, EndpointReport, EnforcementState, Kind, NodeReportStatus, ResourceKey,
};
use appliance_storage::{Key, Op, Reader};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Added after a write, so that a container that keeps restarting causes few of them.
const WRITE_PAUSE: Duration = Duration::from_secs(4);

/// The record of a restricted host. The rest of its command is for the author and the conditions.
const RESTRICTED_BYTES_MAX: usize = RESTRICTED_COMMAND_BYTES_MAX - 4 * 1024;

/// The reason in the author of each write.
const REASON: &str = "DNAT rules of a host";

/// Runs until it is aborted.
pub async fn run(cluster: ClusterHandle, mut enforced: watch::Receiver<NodeReportStatus>) {
    drop(enforced.wait_for(|status| status.state != EnforcementState::WaitingForSync).await);
    let mut reader = None;
    loop {
        let mut rules = Vec::new();
        let has_endpoints = !enforced.borrow().endpoints.is_empty();
        if has_endpoints {
            let Ok(read) = spawn_blocking(move || (read(&mut reader), reader)).await else { return };
            (rules, reader) = read;
        }
        let interfaces = if rules.is_empty() {
            BTreeMap::new()
        } else {
            real_interfaces(cluster.records.reader(), &enforced.borrow())
        };
        match report(&cluster, NatRecord { rules, interfaces }).await {
            Ok(false) if has_endpoints => {}
            Ok(false) => drop(enforced.wait_for(|status| !status.endpoints.is_empty()).await),
            Ok(true) => sleep(WRITE_PAUSE).await,
            Err(error) => {
                tracing::debug!("cannot report the DNAT rules of this host, will try again: {error}")
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// The interfaces of each endpoint that has others than the one that it names.
fn real_interfaces(reader: &Reader, report: &NodeReportStatus) -> BTreeMap<String, Vec<String>> {
    let differing = |endpoint: &EndpointReport| {
        let key = ResourceKey::global(Kind::HostEndpoint, &endpoint.name);
        let record = reader.get(&Key::from(key.path())).ok()??;
        let AnyResource::HostEndpoint(stored) = stored::decode(&key, &record.value).ok()? else {
            return None;
        };
        let name = stored.spec.interface_name;
        let is_named = !["", ANY_INTERFACE].contains(&name.as_str());
        let differs = endpoint.interfaces.iter().any(|interface| *interface != name);
        (is_named && differs).then(|| (name, endpoint.interfaces.clone()))
    };
    report
        .endpoints
        .iter()
        .filter(|endpoint| endpoint.kind == Kind::HostEndpoint.name())
        .filter_map(differing)
        .collect()
}

/// Rules that cannot be read may translate any packet.
fn read(reader: &mut Option<NatReader>) -> Vec<NatRule> {
    let opened = reader.take().map_or_else(NatReader::open, Ok);
    opened.and_then(|opened| reader.insert(opened).rules()).unwrap_or_else(|error| {
        tracing::debug!("cannot read the DNAT rules of this host: {error}");
        vec![any_rule("(unreadable)")]
    })
}

fn any_rule(table: &str) -> NatRule {
    NatRule { table: table.to_owned(), conditions: Vec::new(), unless: Vec::new(), target: None }
}

/// Writes or deletes the record if it differs. Returns whether it did.
async fn report(cluster: &ClusterHandle, record: NatRecord) -> Result<bool, RecordStoreError> {
    let is_too_large = || serde_json::to_vec(&record).is_ok_and(|bytes| bytes.len() > RESTRICTED_BYTES_MAX);
    let record = match cluster.restricted && is_too_large() {
        true => NatRecord { rules: vec![any_rule("(too many rules)")], ..NatRecord::default() },
        false => record,
    };
    let key = records::nat_key(&cluster.node_name);
    let old = cluster.records.reader().get(&key)?;
    if old
        .map_or_else(|| Ok(NatRecord::default()), |old| records::decode(&old.value))
        .is_ok_and(|old| old == record)
    {
        return Ok(false);
    }
    let change = if record.rules.is_empty() { Op::Delete { key } } else { record_store::put(key, &record)? };
    cluster.write_report(REASON, change).await.map(|_| true)
}
