//! The two tables of `endpoint show`, in the layout of the Python calicoctl: a summary, and the list for `--detailed`.

use std::collections::{BTreeMap, BTreeSet};

use super::list::Endpoint;
use crate::output::table::Table;

/// One row for each host and orchestrator, with the numbers of workloads and endpoints.
pub(super) fn per_host(endpoints: &[Endpoint]) -> Table {
    // For each host and orchestrator: the names of its workloads, and the number of its endpoints.
    let mut groups: BTreeMap<(&str, &str), (BTreeSet<&str>, usize)> = BTreeMap::new();
    for endpoint in endpoints {
        let group = groups.entry((&endpoint.host, &endpoint.orchestrator)).or_default();
        group.0.insert(&endpoint.workload);
        group.1 += 1;
    }
    let row = |((host, orchestrator), (workloads, count)): ((&str, &str), (BTreeSet<&str>, usize))| {
        vec![host.to_string(), orchestrator.to_string(), workloads.len().to_string(), count.to_string()]
    };
    let headings = ["Hostname", "Orchestrator ID", "Number of Workloads", "Number of Endpoints"];
    Table::new(&headings, groups.into_iter().map(row).collect())
}

/// One row for each endpoint, in the given order.
pub(super) fn detailed(endpoints: &[Endpoint]) -> Table {
    let row = |endpoint: &Endpoint| {
        vec![
            endpoint.host.clone(),
            endpoint.orchestrator.clone(),
            endpoint.workload.clone(),
            endpoint.id.clone(),
            endpoint.addresses.join("\n"),
            endpoint.mac.clone().unwrap_or_else(|| "None".to_string()),
            endpoint.profiles.join(","),
            endpoint.state.clone(),
        ]
    };
    let headings = [
        "Hostname",
        "Orchestrator ID",
        "Workload ID",
        "Endpoint ID",
        "Addresses",
        "MAC",
        "Profiles",
        "State",
    ];
    Table::new(&headings, endpoints.iter().map(row).collect())
}
