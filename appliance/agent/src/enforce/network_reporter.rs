//! Reports the network of this host to the cluster, so that traces, PolicyTests and warnings know the ways of its packets.
//!
//! Every member writes each report to its disk. So a host whose interfaces or routes keep changing reports them less often.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records;
use appliance_cluster::records::host_network::{self, NetworkRecord};
use appliance_cluster::records::record_store::{self, RecordStoreError};
use appliance_consensus::transport::RESTRICTED_COMMAND_BYTES_MAX;
use appliance_host::network::NetworkReader;
use appliance_registry::stored;
use appliance_resources::compact::CollectMap;
use appliance_resources::host::nat::NatRule;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::network::HostNetwork;
use appliance_resources::{
    AnyResource, EndpointReport, EnforcementState, Kind, NodeReportStatus, ResourceKey,
};
use appliance_storage::{Key, Op, Reader};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::own_network;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// So many writes can follow each other without a pause. After them, `NAT_INTERVAL` and `NETWORK_INTERVAL` apply.
const BURST: u32 = 20;

/// The time between two writes for NAT rules and forward policies. A container that keeps restarting changes them.
const NAT_INTERVAL: Duration = Duration::from_secs(5);

/// The time between two writes for any other change.
pub const NETWORK_INTERVAL: Duration = Duration::from_secs(300);

/// Upper limit for the record of a restricted host. The rest of its command is for the author and the conditions.
const RESTRICTED_BYTES_MAX: usize = RESTRICTED_COMMAND_BYTES_MAX - 4 * 1024;

/// The reason in the author of each write.
const REASON: &str = "network of a host";

struct Reporter {
    cluster: ClusterHandle,
    /// Whether to report the interfaces and routes. Otherwise only the DNAT rules are reported.
    reports_addresses: bool,
    writes: WriteLimit,
    /// The record that this process has written last.
    written: NetworkRecord,
}

/// A token bucket for the writes.
struct WriteLimit {
    last: Instant,
    /// The time in the bucket after the last write. Each write costs one [`NETWORK_INTERVAL`].
    credit: Duration,
}

/// Runs until it is aborted.
pub async fn run(
    cluster: ClusterHandle,
    reports_addresses: bool,
    mut enforced: watch::Receiver<NodeReportStatus>,
) {
    drop(enforced.wait_for(|status| status.state != EnforcementState::WaitingForSync).await);
    let writes = WriteLimit::new(Instant::now());
    let mut reporter = Reporter { cluster, reports_addresses, writes, written: NetworkRecord::default() };
    let mut reader = None;
    loop {
        let is_needed = {
            let status = enforced.borrow();
            status.state != EnforcementState::Disabled && (reports_addresses || !status.endpoints.is_empty())
        };

        // If no report is needed, the empty network deletes the record.
        let mut network = Ok(HostNetwork::default());
        if is_needed {
            // The reader moves to the blocking thread and back, so that it stays open.
            let Ok(returned) = spawn_blocking(move || (read(&mut reader), reader)).await else { return };
            (network, reader) = returned;
        }

        match network {
            Ok(network) => {
                let interfaces = real_interfaces(reporter.cluster.records.reader(), &enforced.borrow());
                if let Err(error) = reporter.report(network, interfaces).await {
                    tracing::debug!("cannot report the network of this host, will try again: {error}");
                }
            }
            Err(error) => tracing::debug!("cannot read the network of this host, will try again: {error}"),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Reads the network, and opens the reader if necessary. The call blocks.
fn read(reader: &mut Option<NetworkReader>) -> io::Result<HostNetwork> {
    let opened = reader.take().map_or_else(NetworkReader::open, Ok)?;
    let summary = reader.insert(opened).read_stored()?;

    Ok(own_network::with_kernel_support(summary))
}

impl Reporter {
    /// Writes or deletes the record, if it differs and the limit allows it.
    async fn report(
        &mut self,
        mut network: HostNetwork,
        interfaces: BTreeMap<String, Vec<String>>,
    ) -> Result<(), RecordStoreError> {
        let stored = host_network::record(self.cluster.records.reader(), &self.cluster.node_name)?;
        let mut record = NetworkRecord { rules: std::mem::take(&mut network.nat), interfaces, network: None };
        if self.reports_addresses && network.is_described() {
            if let Some(earlier) = &stored.network {
                network.keep_former_names(earlier);
            }
            record.network = Some(network.summary());
        }
        if self.cluster.restricted {
            shorten(&mut record);
        }

        if record == stored || self.writes.last.elapsed() < self.pause(&record, &stored) {
            return Ok(());
        }

        let key = records::network_key(&self.cluster.node_name);
        let change = if record == NetworkRecord::default() {
            Op::Delete { key }
        } else {
            record_store::put(key, &record)?
        };
        self.cluster.write_report(REASON, change).await?;
        self.writes.count(Instant::now());
        self.written = record;
        Ok(())
    }

    /// The time between the last write and that of this record.
    fn pause(&self, record: &NetworkRecord, stored: &NetworkRecord) -> Duration {
        let other_tables = |record: &NetworkRecord| {
            let HostNetwork { forward_policies, output_nat, source_nat, .. } = record.network.as_ref()?;
            Some((forward_policies.clone(), output_nat.clone(), source_nat.clone()))
        };

        // An older member removes the fields that it does not know from the record of a restricted host. The stored record then differs for
        // ever from the written one, and repeating the write soon would not help.
        let is_written = *record == self.written && record.rules.len() == stored.rules.len();

        let has_new_nat_rules = record.rules != stored.rules && !is_written;
        if has_new_nat_rules || record.interfaces != stored.interfaces {
            self.writes.pause().min(NAT_INTERVAL)
        } else if record.network.is_some() && is_written {
            NETWORK_INTERVAL
        } else if other_tables(record) != other_tables(stored) {
            self.writes.pause().min(NAT_INTERVAL)
        } else {
            self.writes.pause()
        }
    }
}

impl WriteLimit {
    fn new(now: Instant) -> WriteLimit {
        WriteLimit { last: now, credit: NETWORK_INTERVAL * BURST }
    }

    /// The time after the last write until the bucket has enough for the next one.
    fn pause(&self) -> Duration {
        NETWORK_INTERVAL.saturating_sub(self.credit)
    }

    /// Refills the bucket for the time since the last write, and takes the cost of one write from it.
    fn count(&mut self, now: Instant) {
        let saved = (self.credit + (now - self.last)).min(NETWORK_INTERVAL * BURST);
        self.credit = saved.saturating_sub(NETWORK_INTERVAL);
        self.last = now;
    }
}

/// Omits what does not fit into the command of a restricted host.
fn shorten(record: &mut NetworkRecord) {
    let is_too_large = |record: &NetworkRecord| {
        serde_json::to_vec(record).is_ok_and(|bytes| bytes.len() > RESTRICTED_BYTES_MAX)
    };
    if is_too_large(record) {
        record.network = None;
    }
    if is_too_large(record) {
        *record =
            NetworkRecord { rules: vec![NatRule::unknown("(too many rules)")], ..NetworkRecord::default() };
    }
}

/// The interfaces to which the kernel applies each HostEndpoint, by the name in the endpoint. Only endpoints for which these differ are
/// listed, for example after an interface was renamed.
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
        .collect_map()
}

#[test]
fn network_that_changes_each_second_is_written_twelve_times_an_hour() {
    let start = Instant::now();
    let (mut limit, mut writes) = (WriteLimit::new(start), 0);
    for now in (0..=3_600).map(|second| start + Duration::from_secs(second)) {
        if now - limit.last >= limit.pause() {
            limit.count(now);
            writes += 1;
        }
    }
    assert_eq!(writes, BURST + 12);
}
