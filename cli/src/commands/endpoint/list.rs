//! Lists endpoints as the Python calicoctl shows them: by host, orchestrator, workload and ID.
//!
//! For a HostEndpoint the orchestrator is `host`, the workload is its node, and the ID is its name. The state comes
//! from the NodeReports.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_protocol::OpenEnum::{self, Known};
use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_resources::{EndpointState, Kind, ResourceKey};
use serde_json::Value;

use crate::client::Client;
use crate::client::api_path::collection_path;
use crate::enforcement::node_reports::NodeReport;
use crate::error::ClientError;
use crate::object::{self, text};

/// Filters by exact values. `None` matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    pub(super) host: Option<String>,
    pub(super) orchestrator: Option<String>,
    pub(super) workload: Option<String>,
    pub(super) endpoint: Option<String>,
}

/// One endpoint, with the fields that the Python calicoctl shows.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct Endpoint {
    #[serde(skip)]
    pub(super) target: ResourceKey,
    pub(super) host: String,
    pub(super) orchestrator: String,
    pub(super) workload: String,
    pub(super) id: String,
    pub(super) addresses: Vec<String>,
    pub(super) mac: Option<String>,
    pub(super) profiles: Vec<String>,
    pub(super) state: String,
}

/// The reported state of each endpoint, by its key in calicoctl's notation.
type States = BTreeMap<String, OpenEnum<EndpointState>>;

/// The endpoints that match the filter, in the order of the table.
pub(super) async fn list(client: &Client, filter: &Filter) -> Result<Vec<Endpoint>, ClientError> {
    let reports = client.get(&collection_path(Kind::NodeReport, None)).await?;
    let states = states(object::items(&reports));
    let hosts = client.get(&collection_path(Kind::HostEndpoint, None)).await?;
    let workloads = client.get(&collection_path(Kind::WorkloadEndpoint, None)).await?;
    let hosts = object::items(&hosts).iter().map(|object| host_endpoint(object, &states));
    let workloads = object::items(&workloads).iter().map(|object| workload_endpoint(object, &states));
    let mut endpoints: Vec<Endpoint> =
        hosts.chain(workloads).filter(|endpoint| filter.matches(endpoint)).collect();
    endpoints.sort_by_cached_key(|endpoint| {
        let Endpoint { host, orchestrator, workload, id, .. } = endpoint.clone();
        (host, orchestrator, workload, id)
    });
    Ok(endpoints)
}

impl Filter {
    fn matches(&self, endpoint: &Endpoint) -> bool {
        let passes =
            |wanted: &Option<String>, value: &str| wanted.as_deref().is_none_or(|wanted| wanted == value);
        passes(&self.host, &endpoint.host)
            && passes(&self.orchestrator, &endpoint.orchestrator)
            && passes(&self.workload, &endpoint.workload)
            && passes(&self.endpoint, &endpoint.id)
    }
}

fn host_endpoint(object: &Value, states: &States) -> Endpoint {
    let node = text(object, "/spec/node");
    Endpoint {
        target: object::key(Kind::HostEndpoint, object),
        workload: node.clone(),
        host: node,
        orchestrator: "host".to_string(),
        id: object::name(object).to_string(),
        addresses: networks(object, "/spec/expectedIPs"),
        mac: None,
        profiles: strings(object, "/spec/profiles"),
        state: state(Kind::HostEndpoint, object, states),
    }
}

fn workload_endpoint(object: &Value, states: &States) -> Endpoint {
    let first_of = |pointers: &[&str]| {
        pointers.iter().map(|pointer| text(object, pointer)).find(|text| !text.is_empty()).unwrap_or_default()
    };
    Endpoint {
        target: object::key(Kind::WorkloadEndpoint, object),
        host: text(object, "/spec/node"),
        orchestrator: text(object, "/spec/orchestrator"),
        workload: first_of(&["/spec/workload", "/spec/pod"]),
        id: first_of(&["/spec/endpoint", "/metadata/name"]),
        addresses: networks(object, "/spec/ipNetworks"),
        mac: Some(text(object, "/spec/mac")).filter(|mac| !mac.is_empty()),
        profiles: strings(object, "/spec/profiles"),
        state: state(Kind::WorkloadEndpoint, object, states),
    }
}

/// Collects the states of all endpoints from the NodeReports.
fn states(reports: &[Value]) -> States {
    let entries = reports.iter().flat_map(|report| NodeReport::read(report).endpoints);
    entries.map(|entry| (entry.id(), entry.state)).collect_map()
}

/// The reported state in the words of the Python calicoctl. Without a report, a HostEndpoint is `unknown`. A
/// WorkloadEndpoint is `active`, because the Python calicoctl showed the state of the orchestrator.
fn state(kind: Kind, object: &Value, states: &States) -> String {
    let word = match states.get(&object::key(kind, object).to_string()) {
        Some(Known(EndpointState::Up)) => "active",
        Some(Known(EndpointState::Down)) => "inactive",
        Some(Known(EndpointState::Error)) => "error",
        _ if kind == Kind::WorkloadEndpoint => "active",
        _ => "unknown",
    };
    word.to_string()
}

/// The addresses of an array with their prefix lengths, IPv4 before IPv6, each by number.
fn networks(object: &Value, pointer: &str) -> Vec<String> {
    let mut networks: Vec<String> =
        strings(object, pointer).iter().map(|address| as_network(address)).collect();
    networks
        .compact_sort_by_key(|network| network.split('/').next().and_then(|ip| ip.parse::<IpAddr>().ok()));
    networks
}

/// Adds the prefix length to a single address.
fn as_network(address: &str) -> String {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => format!("{address}/32"),
        Ok(IpAddr::V6(_)) => format!("{address}/128"),
        Err(_) => address.to_string(),
    }
}

fn strings(object: &Value, pointer: &str) -> Vec<String> {
    object::array(object, pointer).iter().filter_map(Value::as_str).map(str::to_string).collect()
}
