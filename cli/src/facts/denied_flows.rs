//! Describes the recent flows that a trial denies.

use std::net::IpAddr;

use appliance_protocol::queries::traffic::TrafficStatus;

use super::clock::Clock;

/// Flows that get a line each.
const FLOWS_MAX: usize = 20;

/// The number of recent flows that a change denies. It includes those that the response only counts. The role `viewer` gets only a count.
pub(crate) fn flow_count(status: &TrafficStatus) -> usize {
    status.traffic.flows.len().saturating_add(status.traffic.more_flows)
}

/// One line for each of the first denied flows: `web1: 9100/tcp from mon1 (10.0.0.4) to web1, last seen 5 s ago`.
pub(crate) fn flow_lines(status: &TrafficStatus, clock: Clock) -> Vec<String> {
    let mut lines = Vec::new();
    for flow in status.traffic.flows.iter().take(FLOWS_MAX) {
        let end = |address: IpAddr, name: &Option<String>| match name {
            None => address.to_string(),
            Some(name) if *name == flow.host => name.clone(),
            Some(name) => format!("{name} ({address})"),
        };
        let from = end(flow.key.source, &flow.description.source_name);
        let to = end(flow.key.destination, &flow.description.destination_name);
        let last = clock.ago(flow.last_seconds_ago);
        lines.push(format!("{}: {} from {from} to {to}, last seen {last}", flow.host, flow.key.service()));
    }
    let more = flow_count(status) - lines.len();
    if more > 0 && !lines.is_empty() {
        lines.push(format!("and {more} more"));
    }
    lines
}
