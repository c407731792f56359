//! Fills in the `HostState` of members in a cluster status, for clusters with older nodes.
//!
//! An older node does not report that state, or does not pass it on. `ctl` then derives it from the NodeReports and the HostEndpoints.

use appliance_analysis::coverage::Coverage;
use appliance_protocol::status::{ClusterStatus, MemberStatus};
use appliance_resources::host::state::HostState;
use appliance_resources::{HostEndpoint, Kind, NodeReportStatus};
use serde::Deserialize;
use serde_json::Value;

use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::error::ClientError;
use crate::object;
use crate::response::decode;

/// Gives a state to each member that lacks one but has a report. If the reports cannot be read, the states stay unknown.
pub(crate) async fn complete(client: &Client, status: &mut ClusterStatus) {
    let lacks_state = |member: &MemberStatus| member.host_state.is_none() && member.enforcement.is_some();
    if !status.members.iter().any(lacks_state) {
        return;
    }
    let Ok((reports, endpoints)) = reports_and_endpoints(client).await else { return };
    for member in status.members.iter_mut().filter(|member| lacks_state(member)) {
        let report = object::items(&reports).iter().find(|report| object::name(report) == member.name);
        member.host_state = report.and_then(|report| of_report(report, object::items(&endpoints)));
    }
}

/// The state in a NodeReport. For an older node, it is the state that a current node would report without a trial.
pub(crate) fn of_report(report: &Value, endpoints: &[Value]) -> Option<HostState> {
    let report = NodeReportStatus::deserialize(&report["status"]).ok()?;
    if report.host_state.is_some() {
        return report.host_state;
    }
    let find = |name: &str| {
        let endpoint = endpoints.iter().find(|endpoint| object::name(endpoint) == name)?;
        decode::<HostEndpoint>(endpoint).ok()
    };
    Some(Coverage::of_report(&report, find).state())
}

/// Lists the NodeReports and the HostEndpoints. This needs no quorum.
pub(crate) async fn reports_and_endpoints(client: &Client) -> Result<(Value, Value), ClientError> {
    let path = |kind| with_query(&collection_path(kind, None), &[("resourceVersion", Some("0"))]);
    let reports = client.get_without_retry(&path(Kind::NodeReport)).await?;
    let endpoints = client.without_warnings(client.get_without_retry(&path(Kind::HostEndpoint))).await?;

    Ok((reports, endpoints))
}
