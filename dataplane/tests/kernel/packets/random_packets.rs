//! Random packets at the boundaries of a policy: the first and the last address of its networks and their neighbours,
//! the first and the last port of its ranges, and the ICMP types that its rules name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::LazyLock;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::frame::{ICMP, ICMP_V6, SCTP, TCP, UDP};
use super::host::{LINKS, TRANSLATIONS};
use crate::rng::Rng;

/// What is outside of the host: other hosts, and its workloads.
const REMOTE: &[&str] = &[
    "10.0.0.10",
    "10.0.0.130",
    "203.0.113.5",
    "10.0.1.10",
    "10.0.1.131",
    "198.51.100.69",
    "fd00:a::10",
    "2001:db8:a::5",
    "fd00:b::10",
    "2001:db8:b::5",
    "10.65.0.2",
    "fd00:65::2",
    "10.65.0.3",
    "fd00:65::3",
];
const PROTOCOLS: [(&str, u8); 5] =
    [("TCP", TCP), ("UDP", UDP), ("SCTP", SCTP), ("ICMP", ICMP), ("ICMPv6", ICMP_V6)];
const PORTS: [u16; 11] = [22, 53, 67, 68, 80, 546, 547, 4789, 8055, 8056, 45_678];

/// The addresses of the host.
static OWN: LazyLock<Vec<IpAddr>> = LazyLock::new(|| {
    let addresses = LINKS.iter().flat_map(|(_, addresses, _)| *addresses);
    let addresses = addresses.filter_map(|text| text.split('/').next());
    addresses.chain(["127.0.0.1", "::1"]).map(address).collect()
});
/// The addresses of the host, and what is outside.
static USUAL: LazyLock<Vec<IpAddr>> =
    LazyLock::new(|| OWN.iter().copied().chain(REMOTE.iter().map(|text| address(text))).collect());
/// The networks behind each interface, the smallest first.
static NETWORKS: LazyLock<Vec<(IpNet, &str)>> = LazyLock::new(|| {
    let networks = LINKS.iter().flat_map(|(name, addresses, networks)| {
        let networks = addresses.iter().chain(*networks).filter_map(|text| text.parse::<IpNet>().ok());
        networks.map(move |network| (network, *name))
    });
    let mut networks: Vec<_> = networks.collect();
    networks.sort_by_key(|(network, _)| std::cmp::Reverse(network.prefix_len()));
    networks
});

/// The values that conditions compare with a packet, and their neighbours.
#[derive(Clone, Default)]
struct Boundaries {
    addresses: Vec<IpAddr>,
    ports: Vec<u16>,
    icmp: Vec<u8>,
}

/// The boundaries of one rule.
struct RuleBoundaries {
    protocol: Option<u8>,
    icmp: Vec<u8>,
    source: Boundaries,
    destination: Boundaries,
}

/// Packets as in the recorded verdicts, but without a verdict.
pub(crate) fn packets(rng: &mut Rng, objects: &[Value], count: usize) -> Vec<Value> {
    let usual = Boundaries { addresses: USUAL.clone(), ports: PORTS.into(), icmp: vec![8, 128] };
    let mut all = Boundaries::of(&json!(objects));
    all.fill(&usual);
    let rules: Vec<RuleBoundaries> = objects
        .iter()
        .flat_map(|object| ["ingress", "egress"].map(|direction| &object["spec"][direction]))
        .flat_map(|rules| rules.as_array().into_iter().flatten())
        .map(|rule| RuleBoundaries::new(rule, if rng.percent(50) { &all } else { &usual }))
        .chain([RuleBoundaries::new(&json!({}), &usual), RuleBoundaries::new(&json!({}), &all)])
        .collect();
    let packet = || if rng.percent(12) { translated(rng, &all) } else { rng.choose(&rules).packet(rng) };
    std::iter::repeat_with(packet).flatten().take(count).collect()
}

impl Boundaries {
    fn of(value: &Value) -> Boundaries {
        let mut boundaries = Boundaries::default();
        boundaries.add("", value);
        boundaries.addresses.retain(|address| can_be_sent(*address));
        boundaries
    }

    /// Adds the usual values if there are no others.
    fn fill(&mut self, usual: &Boundaries) {
        if self.addresses.is_empty() {
            self.addresses.clone_from(&usual.addresses);
        }
        if self.ports.is_empty() {
            self.ports.clone_from(&usual.ports);
        }
        if self.icmp.is_empty() {
            self.icmp.clone_from(&usual.icmp);
        }
    }

    fn add(&mut self, field: &str, value: &Value) {
        match value {
            Value::Object(fields) => fields.iter().for_each(|(field, value)| self.add(field, value)),
            Value::Array(items) => items.iter().for_each(|item| self.add(field, item)),
            Value::Number(number) => {
                let number = number.as_u64().unwrap_or_default();
                match field {
                    "ports" | "notPorts" | "port" => self.add_port(number as u16),
                    "type" => self.icmp.push(number as u8),
                    _ => {}
                }
            }
            Value::String(text) => {
                if let Ok(net) = text.parse::<IpNet>() {
                    self.add_net(net);
                } else if let Some((first, last)) = text.split_once(':')
                    && let (Ok(first), Ok(last)) = (first.parse(), last.parse())
                {
                    self.add_port(first);
                    self.add_port(last);
                }
            }
            Value::Null | Value::Bool(_) => {}
        }
    }

    fn add_port(&mut self, port: u16) {
        self.ports.extend([port.saturating_sub(1).max(1), port, port.saturating_add(1)]);
    }

    fn add_net(&mut self, net: IpNet) {
        let (first, last) = (net.network(), net.broadcast());
        self.addresses.extend([first, last, neighbour(first, false), neighbour(last, true)]);
        // A large network contains some of the usual addresses, but its ends do not exist.
        self.addresses.extend(USUAL.iter().filter(|address| net.contains(*address)));
    }
}

fn neighbour(address: IpAddr, is_next: bool) -> IpAddr {
    let step = if is_next { 1 } else { u128::MAX };
    match address {
        IpAddr::V4(address) => Ipv4Addr::from(address.to_bits().wrapping_add(step as u32)).into(),
        IpAddr::V6(address) => Ipv6Addr::from(address.to_bits().wrapping_add(step)).into(),
    }
}

impl RuleBoundaries {
    fn new(rule: &Value, usual: &Boundaries) -> RuleBoundaries {
        let protocol = match &rule["protocol"] {
            Value::String(name) => {
                PROTOCOLS.iter().find(|(known, _)| known == name).map(|(_, number)| *number)
            }
            number => number.as_u64().map(|number| number as u8),
        };
        let [mut icmp, mut source, mut destination] =
            [json!([rule["icmp"], rule["notICMP"]]), rule["source"].clone(), rule["destination"].clone()]
                .map(|part| Boundaries::of(&part));
        [&mut icmp, &mut source, &mut destination].into_iter().for_each(|part| part.fill(usual));
        RuleBoundaries { protocol, icmp: icmp.icmp, source, destination }
    }

    /// `None` if the choices do not fit together.
    fn packet(&self, rng: &mut Rng) -> Option<Value> {
        let (source, destination) =
            (*rng.choose(&self.source.addresses), *rng.choose(&self.destination.addresses));
        let protocol = self.protocol.filter(|_| rng.percent(90));
        let protocol = protocol.unwrap_or_else(|| *rng.choose(&[TCP, TCP, UDP, SCTP, ICMP, ICMP_V6, 4, 253]));
        let ports = match protocol {
            ICMP | ICMP_V6 => (u16::from(*rng.choose(&self.icmp)), rng.below(2) as u16),
            TCP | UDP | SCTP => (*rng.choose(&self.source.ports), *rng.choose(&self.destination.ports)),
            _ => (0, 0),
        };
        let fits = !matches!((protocol, source.is_ipv4()), (ICMP, false) | (ICMP_V6, true))
            && !is_translated(protocol, source, ports.0)
            && !is_translated(protocol, destination, ports.1);
        let (from, to) = path(rng, source, destination).filter(|_| fits)?;
        Some(json!([from, to, protocol, source, ports.0, destination, ports.1, "allow"]))
    }
}

/// A packet whose destination the host translates.
fn translated(rng: &mut Rng, choices: &Boundaries) -> Option<Value> {
    let (arrives, protocol, old, new) = *rng.choose(TRANSLATIONS);
    let (old, new): (SocketAddr, SocketAddr) = (old.parse().ok()?, new.parse().ok()?);
    let source = *rng.choose(&choices.addresses);
    let (from, to) = path(rng, source, new.ip()).filter(|(from, _)| arrives != matches!(*from, "" | "lo"))?;
    let port = *rng.choose(&choices.ports);
    if is_translated(protocol, source, port) {
        return None;
    }
    Some(json!([from, to, protocol, source, port, old.ip(), old.port(), "allow", (new.ip(), new.port())]))
}

/// Whether the host translates packets to this port. The answers to an untracked packet from there would be such packets.
fn is_translated(protocol: u8, address: IpAddr, port: u16) -> bool {
    let end = SocketAddr::new(address, port).to_string();
    TRANSLATIONS.iter().any(|(_, translated, old, _)| (*translated, *old) == (protocol, &end))
}

/// The interfaces where a packet arrives and leaves. `None` if the packet cannot exist, or would return to its interface.
fn path(rng: &mut Rng, source: IpAddr, destination: IpAddr) -> Option<(&'static str, &'static str)> {
    let (mut from, to) = (route(source), route(destination));
    if from.starts_with("eth") && rng.percent(5) {
        // A workload can send from any address.
        from = "cali1";
    }
    let fits = source.is_ipv4() == destination.is_ipv4() && source.is_loopback() == destination.is_loopback();
    match (from, to) {
        _ if !fits => None,
        ("", "") => Some(("lo", "lo")),
        _ => (from != to).then_some((from, to)),
    }
}

/// The interface that leads to an address; empty if the address belongs to the host.
pub(crate) fn route(destination: IpAddr) -> &'static str {
    if OWN.contains(&destination) {
        return "";
    }
    let found = NETWORKS.iter().find(|(network, _)| network.contains(&destination));
    found.map_or("eth0", |(_, name)| name)
}

/// Whether the kernel sends and forwards packets with this address as usual.
fn can_be_sent(address: IpAddr) -> bool {
    let is_edge_of_link = NETWORKS
        .iter()
        .filter(|(net, _)| OWN.contains(&net.addr()))
        .any(|(net, _)| address == net.network() || (address == net.broadcast() && address.is_ipv4()));
    let is_usual = match address {
        IpAddr::V4(address) => {
            (1..127).contains(&address.octets()[0])
                || (128..224).contains(&address.octets()[0])
                || address == Ipv4Addr::LOCALHOST
        }
        IpAddr::V6(address) => {
            let first = address.segments()[0];
            (0x2000..0x4000).contains(&first)
                || (0xfc00..0xfe00).contains(&first)
                || address == Ipv6Addr::LOCALHOST
        }
    };
    is_usual && !is_edge_of_link
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}
