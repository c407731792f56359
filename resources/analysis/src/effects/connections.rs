//! Sums up the connections of one finding, in the words of the commands: `5432/tcp from 10.0.0.9 to db1`.
//!
//! Ports, peers and hosts are each joined over all cells. So the text can name a combination that is not affected, and `--impact`
//! has the exact ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::{Family, Range, Ranges, number};
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::{ICMP, ICMP_V6, TCP, UDP, WITH_PORTS};
use appliance_resources::services::protocol_text;
use appliance_resources::{Kind, PolicyType, ProtocolName};

use crate::evaluator::{Area, ChangedVerdict, Dimension};
use crate::impact::{networks, numbers};

const ALL_PORTS: Range = (1, u16::MAX as u128);

/// Only a rule without a protocol matches more protocols than this.
const NAMED_PROTOCOLS_MAX: usize = 100;

/// In a longer range, the addresses are not looked up one by one.
const LOOKED_UP_MAX: u128 = 1_024;

/// The ranges of addresses that a finding keeps for each end. A list can have a million, and a warning names only a few.
const RANGES_MAX: usize = 1_000;

/// Returns the host or the DNS name that has an address.
pub(super) type NameOf<'a> = &'a dyn Fn(IpAddr) -> Option<String>;

/// How connections use their hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    Incoming,
    Outgoing,
    Forwarded,
}

/// The connections of one finding that have the same [`Way`].
#[derive(Default)]
pub(super) struct Connections {
    hosts: BTreeSet<String>,
    /// The ranges of ports for each protocol. They mean nothing for a protocol without ports.
    ports: BTreeMap<u8, Vec<Range>>,
    clients: Addresses,
    servers: Addresses,
    /// `None` stands for the interfaces that no rule names.
    interfaces: BTreeSet<Option<String>>,
}

#[derive(Default)]
struct Addresses {
    ranges: BTreeMap<Family, Ranges>,
    /// The IP versions of which most addresses are meant.
    wide: BTreeSet<Family>,
    /// Whether some cell has only few addresses.
    has_narrow_cell: bool,
    is_truncated: bool,
}

impl Way {
    pub(super) fn of<T>(found: &ChangedVerdict<T>) -> Way {
        if found.is_forwarded && found.endpoint.kind == Kind::HostEndpoint {
            Way::Forwarded
        } else if found.direction == PolicyType::Ingress {
            Way::Incoming
        } else {
            Way::Outgoing
        }
    }
}

impl Connections {
    pub(super) fn add<T>(&mut self, host: &str, found: &ChangedVerdict<T>, packets: &Area) {
        let is_workload = found.endpoint.kind == Kind::WorkloadEndpoint;
        self.hosts.insert(if is_workload { found.endpoint.full_name() } else { host.to_owned() });
        self.interfaces.insert(found.interface.clone());

        for protocol in
            (1..=u8::MAX).filter(|protocol| packets.contains(Dimension::Protocol, (*protocol).into()))
        {
            self.ports
                .entry(protocol)
                .or_default()
                .extend(packets.ranges(Dimension::Port).unwrap_or(&[ALL_PORTS]));
        }
        self.clients.add(packets, Dimension::Source);
        self.servers.add(packets, Dimension::Destination);
    }

    pub(super) fn text(&self, way: Way, name_of: NameOf<'_>) -> String {
        let ports = self.ports_text();
        let hosts = self.hosts_text();
        let clients = self.clients.text(name_of);
        let servers = self.servers.text(name_of);
        let on = self.interfaces_text();

        match way {
            Way::Incoming => format!("{ports} from {clients}{on} to {hosts}"),
            Way::Outgoing => format!("outgoing connections of {hosts} to {servers}{on} ({ports})"),
            Way::Forwarded => format!("{ports} from {clients} to {servers}{on}, forwarded by {hosts}"),
        }
    }

    pub(super) fn first_host(&self) -> &str {
        self.hosts.first().map_or("", String::as_str)
    }

    pub(super) fn hosts_text(&self) -> String {
        first_names(&self.hosts, NAMED_MAX)
    }

    pub(super) fn ports_text(&self) -> String {
        let ports_of = |protocol: u8| Ranges::new(self.ports.get(&protocol).into_iter().flatten().copied());
        if self.ports.len() > NAMED_PROTOCOLS_MAX {
            let is_complete =
                [TCP, UDP].into_iter().all(|protocol| ports_of(protocol).as_slice() == [ALL_PORTS]);
            return if is_complete { "all ports" } else { "most ports" }.to_owned();
        }

        let mut texts = Vec::new();
        for protocol in self.ports.keys().copied() {
            if WITH_PORTS.contains(&protocol) {
                let name = transport_name(protocol);
                texts.extend(
                    ports_of(protocol).iter().map(|(first, last)| format!("{}/{name}", numbers(first, last))),
                );
            } else if !matches!(protocol, ICMP | ICMP_V6) {
                texts.push(protocol_text(protocol));
            }
        }
        if self.ports.contains_key(&ICMP) || self.ports.contains_key(&ICMP_V6) {
            texts.push("ICMP".to_owned());
        }
        first_names(texts, NAMED_MAX)
    }

    /// ` on wg0`, or nothing if the connections use other interfaces too.
    fn interfaces_text(&self) -> String {
        if self.interfaces.contains(&None) {
            return String::new();
        }
        // The search writes them as `from wg0 to eth1`.
        let words = self.interfaces.iter().flatten().flat_map(|text| text.split(' '));
        let names: BTreeSet<&str> = words.filter(|word| !["from", "to"].contains(word)).collect();

        format!(" on {}", first_names(names, NAMED_MAX))
    }
}

impl Addresses {
    fn add(&mut self, packets: &Area, end: Dimension) {
        let family = packets.family;
        let all = [(0, family.highest())];
        let added = packets.ranges(end).unwrap_or(&all);
        if is_wide(added, family) {
            self.wide.insert(family);
        } else {
            self.has_narrow_cell = true;
        }

        let known = self.ranges.entry(family).or_default();
        self.is_truncated |= added.len() > RANGES_MAX;
        *known = Ranges::new(known.iter().chain(added.iter().copied().take(RANGES_MAX)));
    }

    fn text(&self, name_of: NameOf<'_>) -> String {
        let is_complete = |family: Family| {
            self.ranges.get(&family).is_some_and(|ranges| ranges.as_slice() == [(0, family.highest())])
        };
        // A database for one client beside a port for everybody must not read as a database for everybody.
        if self.has_narrow_cell && self.wide.len() == Family::ALL.len() {
            return "some addresses, depending on the port,".to_owned();
        }
        if Family::ALL.into_iter().all(is_complete) {
            return "anywhere".to_owned();
        }
        if self.wide.len() == Family::ALL.len() {
            return "most addresses".to_owned();
        }

        let mut names = BTreeSet::new();
        let mut others = Vec::new();
        for (family, ranges) in &self.ranges {
            if self.wide.contains(family) {
                let amount = if is_complete(*family) { "all" } else { "most" };
                others.push(format!("{amount} IPv{} addresses", family.version()));
                continue;
            }
            for (first, last) in ranges.iter() {
                match names_in(*family, (first, last), name_of) {
                    Some(found) => names.extend(found),
                    None => others.push(networks(family.address(first), family.address(last), last - first)),
                }
            }
        }

        let all = names.into_iter().chain(others);
        if self.is_truncated {
            return format!("{} and many more", first_names(all.take(NAMED_MAX), NAMED_MAX));
        }
        first_names(all, NAMED_MAX)
    }
}

/// Whether the ranges have more than half of all addresses.
fn is_wide(ranges: &[Range], family: Family) -> bool {
    ranges.iter().map(|(first, last)| last - first).sum::<u128>() > family.highest() / 2
}

/// The packets of a result, unless their only peer is the host itself. A rule for a label matches its own host too, but those
/// connections use the loopback interface. A network with other addresses too stays whole, so that the user recognises it.
pub(super) fn with_other_machines<T>(found: &ChangedVerdict<T>, own_addresses: &[IpAddr]) -> Option<Area> {
    let packets = found.packets();
    let peer = match Way::of(found) {
        _ if found.endpoint.kind != Kind::HostEndpoint => return Some(packets),
        Way::Incoming | Way::Forwarded => Dimension::Source,
        Way::Outgoing => Dimension::Destination,
    };
    let Some(peers) = packets.ranges(peer) else { return Some(packets) };

    let own = own_addresses.iter().filter(|address| Family::of_address(**address) == packets.family);
    let own = Ranges::of(own.map(|address| number(*address)));
    let others: Vec<Range> =
        peers.iter().copied().filter(|range| own.within(*range).next() != Some(*range)).collect();

    (!others.is_empty()).then(|| packets.with(peer, others))
}

/// The names for a range, if each of its addresses has one.
fn names_in(family: Family, (first, last): Range, name_of: NameOf<'_>) -> Option<Vec<String>> {
    if last - first > LOOKED_UP_MAX {
        return None;
    }
    (first..=last).map(|address| name_of(family.address(address))).collect()
}

fn transport_name(protocol: u8) -> String {
    let known = ProtocolName::ALL.iter().find(|name| name.number() == protocol);
    known.map_or_else(|| protocol.to_string(), |name| name.as_str().to_lowercase())
}
