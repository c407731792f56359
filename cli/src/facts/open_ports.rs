//! Sums up the open ports of a host in two cells, for the lists of hosts in `status --all` and on the web page: the ports that are open to
//! anyone, and those open to some clients. The cells leave out the cluster's own ports, for which `open_cluster_ports` has a note.

use std::collections::BTreeSet;

use appliance_analysis::access::{AccessRow, Peers, Ports};
use appliance_analysis::exposure::{Exposure, HostExposure};
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::TCP;
use appliance_resources::rule::interface;

use super::fact::Fact;
use super::port_rows::{NOT_KNOWN, PortState, doubts, incoming, is_complete, is_of_cluster, numbers_text};

/// Upper limit for the ports in one cell, unless the view is wide.
pub(crate) const PORTS_MAX: usize = 6;

/// The open ports on which something listens, without those of the cluster.
pub(crate) struct OpenPorts {
    pub(crate) state: PortState,
    pub(crate) to_anyone: String,
    pub(crate) to_some: String,
}

impl OpenPorts {
    pub(crate) fn of(host: &HostExposure, limit: usize) -> OpenPorts {
        let for_all =
            |state, text: &str| OpenPorts { state, to_anyone: text.to_owned(), to_some: String::new() };
        let Some(table) = host.access.as_ref().filter(|table| is_complete(table)) else {
            return for_all(PortState::Unknown, NOT_KNOWN);
        };
        if host.state().is_unprotected() {
            return for_all(PortState::Unfiltered, "all ports");
        }

        let mut to_anyone = Vec::new();
        let mut to_some = Vec::new();
        for row in incoming(table).filter(|row| row.has_server() && !is_of_cluster(host, row)) {
            if row.access.admits_strangers {
                to_anyone.push(name(row) + &place(&row.access.admitted));
            } else if !row.access.admitted.is_nobody() {
                to_some.push(name(row));
            }
        }

        // A port can have a row for each address of the host.
        to_anyone.dedup();
        to_some.dedup();
        to_some.retain(|port| !to_anyone.contains(port));

        let mut to_anyone = first_names(to_anyone, limit);
        if doubts(table).next().is_some() {
            to_anyone += if to_anyone.is_empty() { NOT_KNOWN } else { ", perhaps more" };
        }
        OpenPorts { state: PortState::Open, to_anyone, to_some: first_names(to_some, limit) }
    }
}

/// The ports of a row, with their protocol unless it is TCP: `443` or `53/udp`.
fn name(row: &AccessRow) -> String {
    match row.target.ports {
        Ports::Range { protocol: TCP, first, last } => numbers_text(first, last),
        ref other => other.to_string(),
    }
}

/// A suffix such as ` on eth1` if all clients arrive at known interfaces, and otherwise an empty text.
fn place(Peers(clients): &Peers) -> String {
    let interfaces: BTreeSet<&str> = clients.iter().flat_map(|part| &part.on).map(String::as_str).collect();
    if interfaces.contains(interface::ANY) || clients.iter().any(|part| part.on.is_empty()) {
        return String::new();
    }

    format!(" on {}", first_names(interfaces, NAMED_MAX))
}

/// The note for a host whose cluster ports anyone can reach.
pub(crate) fn open_cluster_ports(exposure: &Exposure) -> Option<Fact> {
    let is_open =
        !exposure.cluster_ports.is_empty() && !exposure.has_cluster_access && !exposure.endpoints.is_empty();
    let note = Message::from("anyone can reach the cluster's ports. To limit that: ")
        .ctl("cluster-access --from NETWORK");

    is_open.then(|| Fact::new("Note", note))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn to_anyone(is_open: bool, unknown: &[&str]) -> String {
        let ports = json!({"type": "range", "protocol": 6, "first": 80, "last": 80});
        let target = json!({"way": "incoming", "ports": ports, "program": "nginx"});
        let access = if is_open { json!({"admitted": [{}], "admitsStrangers": true}) } else { json!({}) };

        let table = json!({"rows": [{"target": target, "access": access}], "unknown": unknown});
        let host = json!({"endpoints": [{"interface": "*"}], "access": table});
        OpenPorts::of(&serde_json::from_value(host).unwrap(), PORTS_MAX).to_anyone
    }

    #[test]
    fn doubtful_table_gives_no_definite_list() {
        assert_eq!(to_anyone(true, &[]), "80");
        assert_eq!(to_anyone(true, &["nat"]), "80, perhaps more");
        assert_eq!(to_anyone(false, &["network"]), "not known");
    }
}
