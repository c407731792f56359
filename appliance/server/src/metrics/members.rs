//! The metrics about all members, taken from their reports to the leader. They also cover restricted hosts, which have no port that
//! Prometheus could scrape.

use std::fmt;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::MemberRecord;
use appliance_cluster::status::node_reports::HostStatus;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::EnforcementState;
use appliance_resources::host::state::{GapKind, HostState};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::gauges::{flag, number};
use crate::host_reports;

#[derive(Debug, Default)]
pub(crate) struct MemberGauges {
    own_name: String,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    record: MemberRecord,
    /// `None` if the member has not reported to the present leader.
    report: Option<HostStatus>,
    state: HostState,
    /// The last change of policy that each host should enforce by now.
    policy_revision: u64,
}

/// The name, the text of the `# HELP` line, and the value if it is known.
type Gauge = (&'static str, &'static str, fn(&Member) -> Option<f64>);

const GAUGES: [Gauge; 7] = [
    ("member_connected", "1 if the host is connected to the cluster", |member| {
        Some(flag(member.report.as_ref().is_some_and(|report| report.connected)))
    }),
    (
        "member_last_contact_seconds",
        "Time since the host has lost its connection; 0 while it has one",
        |member| {
            let report = member.report.as_ref()?;
            Some(if report.connected { 0.0 } else { Duration::from_millis(report.age_ms).as_secs_f64() })
        },
    ),
    (
        "member_lag_revisions",
        "Revisions from the one that the host enforces to the last change of policy",
        |member| {
            let report =
                member.report.as_ref().filter(|report| report.state != EnforcementState::Disabled)?;
            Some(number(member.policy_revision.saturating_sub(report.revision)))
        },
    ),
    ("member_unprotected", "1 if the host has no HostEndpoint, or is observed or disarmed", |member| {
        Some(flag(member.state.is_unprotected()))
    }),
    (
        "member_foreign_drop_problems",
        "Allowed ports and paths of the host whose connections another program drops",
        |member| member.report.as_ref()?.connected.then(|| number(member.state.drop_problems.len() as u64)),
    ),
    ("member_disk_low", "1 if the disk of the host is nearly full", |member| {
        Some(flag(member.record.disk_low))
    }),
    ("member_certificate_expiry_time_seconds", "When the certificate of the host expires", |member| {
        Some(number(member.record.certificate_expires?.unix_timestamp().try_into().ok()?))
    }),
];

impl MemberGauges {
    /// Fetches the reports. The result has no members without a leader, or on a replica: if all hosts are scraped, the number of series
    /// must not grow with the square of their number.
    pub(crate) async fn read(cluster: &ClusterHandle, registry: &Registry) -> Result<MemberGauges, ApiError> {
        let mut gauges = MemberGauges { own_name: cluster.node_name.to_string(), members: Vec::new() };
        if cluster.records.raft().status().is_replica {
            return Ok(gauges);
        }
        let Some(mut reports) = host_reports::of_leader(cluster).await? else {
            return Ok(gauges);
        };
        let policy_revision = host_reports::settled_policy(registry);
        for record in cluster.records.members_local()? {
            let mut report = reports.remove(&record.id);
            let state = report.as_mut().and_then(|report| report.host_state.take()).unwrap_or_default();
            gauges.members.push(Member { record, report, state, policy_revision });
        }
        Ok(gauges)
    }
}

impl Collector for MemberGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family =
            encoder.encode_descriptor("host_info", "The name of this host", None, MetricType::Gauge)?;
        family.encode_family(&[("host", self.own_name.as_str())])?.encode_gauge(&1.0)?;
        for (name, help, value) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for member in &self.members {
                if let Some(value) = value(member) {
                    family.encode_family(&[("host", member.record.name.as_str())])?.encode_gauge(&value)?;
                }
            }
        }

        let help = "1 for the state that the host has reported last";
        let mut family = encoder.encode_descriptor("member_state", help, None, MetricType::Gauge)?;
        for Member { record, state, .. } in &self.members {
            family
                .encode_family(&[("host", record.name.as_str()), ("state", state.protection.as_str())])?
                .encode_gauge(&1.0)?;
        }

        let help = "1 for each kind of gap in the protection of the host";
        let mut family = encoder.encode_descriptor("member_gap", help, None, MetricType::Gauge)?;
        for Member { record, state, .. } in &self.members {
            for kind in GapKind::ALL.into_iter().filter(|kind| state.has_gap(*kind)) {
                family
                    .encode_family(&[("host", record.name.as_str()), ("kind", kind.as_str())])?
                    .encode_gauge(&1.0)?;
            }
        }
        Ok(())
    }
}
