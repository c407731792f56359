//! Collects the connections that one warning is about, and writes them as a part of its sentence: `5432/tcp from 10.0.0.9 to db1`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::compact::CompactSort;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::{IGMP, UDP};

use crate::access::{Addresses, Found, Group, Peers, Ports, Way};

/// Upper limit for the rows that one warning names.
const ROWS_MAX: usize = 4;

/// The word of the commands for all addresses.
const ANYWHERE: &str = "anywhere";

/// Returns the host that has an address.
type HostWith<'a> = &'a dyn Fn(IpAddr) -> Option<String>;

/// The rows of one finding, each with its hosts.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<Row, BTreeSet<String>>);

/// Some connections, with the fields of a row in the table of access.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    way: Way,
    ports: Vec<Ports>,
    peers: Peers,
    at: Addresses,
    out_on: Vec<String>,
}

impl Connections {
    pub(super) fn add<T>(&mut self, hosts: &[String], found: Found<T>) {
        let Found { way, ports, peers, at, out_on, .. } = found;

        self.0.entry(Row { way, ports, peers, at, out_on }).or_default().extend(hosts.iter().cloned());
    }

    pub(super) fn text(&self, host_with: HostWith<'_>) -> String {
        let mut rows = Vec::from_iter(&self.0);
        // The rows for most ports come first, and make those of DHCP and IGMP redundant.
        if self.0.keys().any(Row::has_most_ports) {
            rows.retain(|(row, _)| !row.ports.iter().all(is_housekeeping));
            rows.compact_sort_by_key(|(row, _)| !row.has_most_ports());
        }

        let mut texts =
            Vec::from_iter(rows.iter().take(ROWS_MAX).map(|(row, hosts)| row.text(hosts, host_with)));
        if rows.len() > ROWS_MAX {
            texts.push("further connections".to_owned());
        }
        texts.join(", and ")
    }

    pub(super) fn hosts(&self) -> BTreeSet<&str> {
        self.0.values().flatten().map(String::as_str).collect()
    }

    pub(super) fn first_host(&self) -> &str {
        self.hosts().pop_first().unwrap_or_default()
    }

    pub(super) fn hosts_text(&self) -> String {
        first_names(self.hosts(), NAMED_MAX)
    }

    pub(super) fn ports_text(&self) -> String {
        ports_text(BTreeSet::from_iter(self.0.keys().flat_map(|row| &row.ports)))
    }
}

impl Row {
    fn has_most_ports(&self) -> bool {
        matches!(self.ports[..], [Ports::AllOthers { .. }])
    }

    fn text(&self, hosts: &BTreeSet<String>, host_with: HostWith<'_>) -> String {
        let ports = ports_text(&self.ports);
        let hosts = first_names(hosts, NAMED_MAX);
        let peers = peers_text(self.peers.clone(), host_with);

        let mut at = self.at.text(ANYWHERE, NAMED_MAX);
        if !self.out_on.is_empty() {
            at += &format!(" on {}", first_names(&self.out_on, NAMED_MAX));
        }
        let own_end = if self.at.is_all() { hosts.clone() } else { format!("{hosts} at {at}") };

        match self.way {
            Way::Incoming => format!("{ports} from {peers} to {own_end}"),
            Way::Outgoing => format!("outgoing connections of {own_end} to {peers} ({ports})"),
            Way::Forwarded => format!("{ports} from {peers} to {at}, forwarded by {hosts}"),
        }
    }
}

/// Whether these are the ports of DHCP or IGMP. They are partly open whatever the rules say, so they get rows of their own, which add nothing
/// to "most ports".
fn is_housekeeping(ports: &Ports) -> bool {
    match *ports {
        Ports::Range { protocol: UDP, first, last } => {
            (first..=last).all(|port| DHCP.iter().any(|dhcp| dhcp.destination == port))
        }
        _ => *ports == Ports::Protocol { protocol: IGMP },
    }
}

/// The words for some peers. A host that gets or loses a label is known only by its addresses, which the text replaces with its name.
fn peers_text(mut peers: Peers, host_with: HostWith<'_>) -> String {
    if peers.is_anyone() {
        return ANYWHERE.to_owned();
    }

    for part in &mut peers.0 {
        // Take the single addresses of hosts out of the unnamed groups, and put the names of these hosts at the front.
        let mut hosts = BTreeSet::new();
        for group in part.addresses.only.iter_mut().filter(|group| group.name.is_none()) {
            for net in std::mem::take(&mut group.nets) {
                let is_single_address = net.prefix_len() == net.max_prefix_len();
                if is_single_address && let Some(host) = host_with(net.addr()) {
                    hosts.insert(host);
                } else {
                    group.nets.push(net);
                }
            }
        }
        let named = hosts.into_iter().map(|host| Group { name: Some(host), ..Group::default() });
        part.addresses.only.splice(..0, named);
    }
    peers.to_string()
}

/// The words for some ports. It says "most ports", because a sentence has no other rows to which "all other ports" could refer.
fn ports_text<'a>(ports: impl IntoIterator<Item = &'a Ports>) -> String {
    let text = |ports: &Ports| match ports {
        Ports::AllOthers { except } if !except.is_empty() => "most ports".to_owned(),
        _ => ports.to_string(),
    };
    first_names(ports.into_iter().map(text), NAMED_MAX)
}
