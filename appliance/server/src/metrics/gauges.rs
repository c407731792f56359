//! The values that `/metrics` reads from Raft, the store, enforcement and the process.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use appliance_agent::dns_names::Names;
use appliance_agent::host_state::LocalHost;
use appliance_agent::traffic::{DropProblems, PolicyPackets};
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::recovery::{lost_data, periodic_snapshots};
use appliance_cluster::status::disk_space::DiskSpace;
use appliance_consensus::{PeerStatus, Status};
use appliance_registry::failing_tests;
use appliance_registry::history::History;
use appliance_resources::host::state::{GapKind, HostState, Protection};
use appliance_resources::{EndpointState, EnforcementState, NodeReportStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::sync::watch;

use crate::load::Load;

/// Reads all values each time that a client asks for the metrics.
pub struct NodeGauges {
    pub cluster: ClusterHandle,
    pub history: History,
    pub report: watch::Receiver<NodeReportStatus>,
    pub packets: watch::Receiver<PolicyPackets>,
    pub drop_problems: DropProblems,
    pub dns: Names,
    pub load: Arc<Load>,
    pub start: SystemTime,
}

/// The name without the prefix `appliance_`, the text of the `# HELP` line, and the value.
type Gauge = (&'static str, &'static str, f64);

impl fmt::Debug for NodeGauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeGauges")
    }
}

impl Collector for NodeGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (status, report) = (self.cluster.records.raft().status(), self.report.borrow().clone());
        let records = &self.cluster.records;
        let host = LocalHost { name: &self.cluster.node_name, report: &report, reader: records.reader() };
        let state = host.state(records.raft(), &self.drop_problems);
        let gauges = [
            raft(&status),
            self.node(),
            self.history(),
            self.disk(),
            self.certificate(),
            enforcement(&report, &state),
            process(),
        ]
        .concat();
        for (name, help, value) in gauges {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)?;
        }

        let help = "Changes by other programs to our table that were undone";
        let drift = encoder.encode_descriptor("drift_repairs", help, None, MetricType::Counter)?;
        ConstCounter::new(number(report.drift.repairs)).encode(drift)?;

        let help = "Addresses that outgoing rules admit by a DNS name";
        let learned = encoder.encode_descriptor("dns_learned_addresses", help, None, MetricType::Gauge)?;
        ConstGauge::new(number(self.dns.learned() as u64)).encode(learned)?;

        let help = "Learned addresses that were removed before their end, because there were too many";
        let displaced =
            encoder.encode_descriptor("dns_displaced_addresses", help, None, MetricType::Counter)?;
        ConstCounter::new(number(self.dns.displaced())).encode(displaced)?;

        let help = "Packets that a policy has allowed or denied; of an allowed connection, only the first";
        let mut family = encoder.encode_descriptor("policy_packets", help, None, MetricType::Counter)?;
        for ((policy, is_denied), packets) in self.packets.borrow().iter() {
            let labels =
                [("policy", policy.as_str()), ("verdict", if *is_denied { "deny" } else { "allow" })];
            ConstCounter::new(number(*packets)).encode(family.encode_family(&labels)?)?;
        }

        encode_host_state(&mut encoder, &state)?;
        encode_peers(&mut encoder, &status, self.cluster.tick)
    }
}

impl NodeGauges {
    fn node(&self) -> Vec<Gauge> {
        let reader = self.cluster.records.reader();
        let start = self.start.duration_since(UNIX_EPOCH).unwrap_or_default();
        vec![
            ("store_revision", "The newest revision of the store", number(reader.revision().0)),
            (
                "store_compacted_revision",
                "The history before this revision is compacted",
                number(reader.compacted().0),
            ),
            ("api_requests_under_way", "Requests not yet answered", number(self.load.requests())),
            (
                "policy_tests_failing",
                "1 on the leader if a stored PolicyTest fails",
                flag(self.cluster.alarms.is_raised(failing_tests::ALARM)),
            ),
            (
                "data_directory_lost",
                "1 if the store or the log was deleted, moved or replaced while the node runs",
                flag(self.cluster.alarms.is_raised(lost_data::ALARM)),
            ),
            (
                "snapshots_failing",
                "1 if the node cannot write its automatic snapshots",
                flag(self.cluster.alarms.is_raised(periodic_snapshots::ALARM)),
            ),
            ("api_watches", "Open watches", number(self.load.watches())),
            (
                "process_start_time_seconds",
                "Start time of the process, in seconds since the Unix epoch",
                start.as_secs_f64(),
            ),
        ]
    }

    fn history(&self) -> Vec<Gauge> {
        let Ok(usage) = self.history.usage() else { return Vec::new() };
        let time = usage.oldest_time.map(|time| {
            let seconds = u64::try_from(time.unix_timestamp()).unwrap_or(0);
            (
                "history_oldest_time_seconds",
                "Time of the oldest change, in seconds since the Unix epoch",
                number(seconds),
            )
        });
        let gauges = [
            ("history_bytes", "Size of the history", number(usage.bytes)),
            ("history_limit_bytes", "Size above which old changes are removed", number(usage.limit_bytes)),
            ("history_oldest_revision", "The oldest change in the history", number(usage.oldest_revision)),
            (
                "history_complete_revision",
                "From this revision on, the history also has all versions of large objects",
                number(usage.complete_revision),
            ),
        ];
        gauges.into_iter().chain(time).collect()
    }

    fn certificate(&self) -> Vec<Gauge> {
        let Some(keys) = self.cluster.keyring.keys().borrow().summary() else { return Vec::new() };
        let seconds = number(u64::try_from(keys.expires.unix_timestamp()).unwrap_or(0));
        vec![(
            "certificate_expiry_time_seconds",
            "When the certificate of this node expires, in seconds since the Unix epoch",
            seconds,
        )]
    }

    fn disk(&self) -> Vec<Gauge> {
        let Some(DiskSpace { free, needed }) =
            DiskSpace::of(&self.cluster.data_dir, self.cluster.records.reader())
        else {
            return Vec::new();
        };
        vec![
            ("disk_free_bytes", "Free space in the file system of the data directory", number(free)),
            ("disk_needed_bytes", "With less free space, the disk is nearly full", number(needed)),
        ]
    }
}

/// Prometheus uses floats. They are exact below 2^53, and no value here reaches that.
#[allow(clippy::cast_precision_loss, reason = "see above")]
pub(super) fn number(value: u64) -> f64 {
    value as f64
}

fn count<T>(values: &[T]) -> f64 {
    number(values.len() as u64)
}

pub(super) fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Raft and the members, as this member sees them.
fn raft(status: &Status) -> Vec<Gauge> {
    let members = count(&status.voters) + count(&status.learners);
    vec![
        ("raft_term", "The current Raft term", number(status.term)),
        ("raft_is_leader", "1 if this member is the leader", flag(status.is_leader())),
        ("raft_has_leader", "1 if the leader is known", flag(status.leader.is_some())),
        ("raft_commit_index", "The last committed entry", number(status.commit)),
        ("raft_applied_index", "The last entry that the store has applied", number(status.applied)),
        ("raft_log_first_index", "The first entry still in the log", number(status.first)),
        ("raft_log_last_index", "The last entry in the log", number(status.last)),
        ("raft_has_quorum", "1 if this member sees a quorum", flag(status.has_quorum())),
        ("raft_members", "Number of voters and learners", members),
        ("raft_voters", "Number of voters", count(&status.voters)),
        ("raft_removed", "1 if this member was removed from the cluster", flag(status.removed)),
        (
            "raft_diverged",
            "1 if the data of this member differs from that of the others",
            flag(status.diverged),
        ),
    ]
}

fn encode_host_state(encoder: &mut DescriptorEncoder<'_>, state: &HostState) -> fmt::Result {
    let help = "1 for the current state of this host, 0 for the other states";
    let mut family = encoder.encode_descriptor("host_state", help, None, MetricType::Gauge)?;
    for protection in Protection::ALL {
        family
            .encode_family(&[("state", protection.as_str())])?
            .encode_gauge(&flag(state.protection == protection))?;
    }
    let help = "1 if the protection of this host has a gap of this kind. `appliance cluster resume` ends LostChanges";
    let mut family = encoder.encode_descriptor("host_gap", help, None, MetricType::Gauge)?;
    for kind in GapKind::ALL {
        family.encode_family(&[("kind", kind.as_str())])?.encode_gauge(&flag(state.has_gap(kind)))?;
    }
    Ok(())
}

fn encode_peers(encoder: &mut DescriptorEncoder<'_>, status: &Status, tick: Duration) -> fmt::Result {
    let mut encode = |name, help, value: &dyn Fn(&PeerStatus) -> Option<f64>| {
        let values = status.peers.iter().filter_map(|(id, peer)| Some((format!("{id:016x}"), value(peer)?)));
        let values: Vec<(String, f64)> = values.collect();
        if values.is_empty() {
            return Ok(());
        }
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        values
            .iter()
            .try_for_each(|(id, value)| metric.encode_family(&[("peer", id.as_str())])?.encode_gauge(value))
    };
    encode("raft_peer_last_contact_seconds", "Time since the last message from this member", &|peer| {
        // A peer that has never sent anything has no value.
        (peer.last_contact_ticks != u32::MAX).then(|| (tick * peer.last_contact_ticks).as_secs_f64())
    })?;
    encode("raft_peer_lag_entries", "Committed entries that this member has not applied", &|peer| {
        peer.reported.map(|reported| number(status.commit.saturating_sub(reported.applied)))
    })?;
    encode("raft_peer_snapshotting", "1 while a snapshot is sent to this member", &|peer| {
        Some(flag(peer.snapshotting))
    })
}

fn enforcement(report: &NodeReportStatus, host: &HostState) -> Vec<Gauge> {
    let in_state =
        |state| number(report.endpoints.iter().filter(|endpoint| endpoint.state == state).count() as u64);
    let enforcing = report.state == EnforcementState::Enforcing;
    let disarmed = host.protection == Protection::Disarmed;
    vec![
        (
            "enforcement_enabled",
            "0 if the node runs with --no-enforce",
            flag(report.state != EnforcementState::Disabled),
        ),
        (
            "unprotected",
            "1 if no HostEndpoint applies to this host, or if it is observed or disarmed",
            flag(host.is_unprotected()),
        ),
        (
            "policy_may_be_old",
            "1 if this host may have missed a change of policy",
            flag(host.policy_may_be_old),
        ),
        ("enforcing", "1 if the kernel enforces the current policy", flag(enforcing)),
        ("disarmed", "1 if an administrator has opened the host for a limited time", flag(disarmed)),
        ("enforced_revision", "The revision that the kernel enforces", number(report.revision)),
        ("endpoints_up", "Endpoints of this node in state up", in_state(EndpointState::Up)),
        ("endpoints_down", "Endpoints of this node in state down", in_state(EndpointState::Down)),
        ("endpoints_error", "Endpoints of this node in state error", in_state(EndpointState::Error)),
        ("refusals", "Objects that the dataplane could not enforce", count(&report.refusals)),
        (
            "foreign_drop_problems",
            "Allowed ports and paths whose connections another program drops",
            count(&host.drop_problems),
        ),
    ]
}

/// Memory and open files of the process.
fn process() -> Vec<Gauge> {
    let memory =
        resident_bytes().map(|bytes| ("process_resident_memory_bytes", "Memory in use", number(bytes)));
    let files = std::fs::read_dir("/proc/self/fd").ok();
    let files =
        files.map(|files| ("process_open_files", "Open file descriptors", number(files.count() as u64)));
    memory.into_iter().chain(files).collect()
}

/// Reads a line such as `VmRSS:     23456 kB`.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kilobytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes * 1024)
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    use super::*;

    #[derive(Debug)]
    struct Peers(Status);

    impl Collector for Peers {
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
            encode_peers(&mut encoder, &self.0, Duration::from_millis(100))
        }
    }

    #[test]
    fn member_without_messages_has_no_last_contact() {
        let recent = PeerStatus { last_contact_ticks: 5, ..PeerStatus::default() };
        let never = PeerStatus { last_contact_ticks: u32::MAX, ..PeerStatus::default() };
        let status = Status { peers: [(2, recent), (3, never)].into(), ..Status::default() };
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(Peers(status)));
        text::encode(&mut text, &registry).expect("encodes");
        let contacts: Vec<&str> = text.lines().filter(|line| line.starts_with("raft_peer_last")).collect();
        assert_eq!(contacts, [r#"raft_peer_last_contact_seconds{peer="0000000000000002"} 0.5"#]);
        assert!(text.contains("# TYPE raft_peer_snapshotting gauge"), "{text}");
    }

    #[test]
    fn resident_memory_is_read() {
        let resident = resident_bytes().expect("a value");
        assert!((1 << 20..1 << 40).contains(&resident), "{resident}");
    }
}
