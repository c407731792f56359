//! Parses addresses as people write them: `10.0.0.1`, `10.0.0.0/8`, `10.0.0.0/255.0.0.0` or `10.0.0.1-10.0.0.9`. [`NetSet`] is a set of
//! networks for fast lookups.

use std::net::IpAddr;

use appliance_resources::address::{Family, Ranges, range_of};
use appliance_resources::{AnyResource, parse_net};
use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};

use crate::text::missing_commas;

/// Upper limit for the networks of one list, before repetitions are removed. A range can stand for 250.
pub const NETS_MAX: usize = 4_000_000;

/// The networks that hosts use for themselves, and those that nobody can route.
const PRIVATE: [&str; 12] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "224.0.0.0/3",
    "::/127",
    "fc00::/7",
    "fe80::/10",
    "ff00::/8",
];

/// Parses arguments into networks, sorted and without repetitions. At least one is required, because a failed download must not empty a
/// list.
pub(crate) fn parse_all(arguments: &[String]) -> Result<Vec<IpNet>, String> {
    let mut nets = Vec::new();
    for text in arguments {
        nets.extend(typed(text.trim()).map_err(|why| format!("{text:?} {why}"))?);
        if nets.len() > NETS_MAX {
            return Err(format!("the addresses stand for more than {NETS_MAX} networks"));
        }
    }
    if nets.is_empty() {
        return Err("addresses is empty".to_owned());
    }
    nets.sort_unstable();
    nets.dedup();
    Ok(nets)
}

/// Parses one argument. It refuses host bits, because they are probably a typing error, which could name a large part of the internet.
pub(crate) fn typed(text: &str) -> Result<Vec<IpNet>, String> {
    match parse_net(text) {
        Some(net) if net != net.trunc() => Err(format!(
            "has host bits; write {} for the network, or {} for the address",
            net.trunc(),
            net.addr()
        )),
        _ => entry(text).ok_or_else(|| why_no_entry(text)),
    }
}

fn why_no_entry(text: &str) -> String {
    const NO_ENTRY: &str = "is no address, network or range";

    if text.is_empty() {
        format!("{NO_ENTRY}; write no blank beside a comma")
    } else if text.split_whitespace().all(|word| entry(word).is_some()) {
        missing_commas(text)
    } else {
        NO_ENTRY.to_owned()
    }
}

/// Whether a word is meant as an address, and not as a name.
pub(crate) fn looks_like_address(text: &str) -> bool {
    text.contains([':', '/']) || (text.contains('.') && !text.contains(char::is_alphabetic))
}

/// An address, a network with a length or a mask, or a range.
pub fn entry(text: &str) -> Option<Vec<IpNet>> {
    if let Some((first, last)) = text.split_once('-') {
        return match (address(first)?, address(last)?) {
            (IpAddr::V4(first), IpAddr::V4(last)) if first <= last => {
                Some(Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect())
            }
            (IpAddr::V6(first), IpAddr::V6(last)) if first <= last => {
                Some(Ipv6Subnets::new(first, last, 0).map(IpNet::V6).collect())
            }
            _ => None,
        };
    }
    Some(vec![network(text)?.trunc()])
}

/// The network as it is written, if it has host bits.
pub(crate) fn with_host_bits(text: &str) -> Option<IpNet> {
    network(text).filter(|net| *net != net.trunc())
}

fn network(text: &str) -> Option<IpNet> {
    match text.split_once('/') {
        Some((net, mask)) => {
            parse_net(text).or_else(|| IpNet::with_netmask(address(net)?, address(mask)?).ok())
        }
        None => address(text).map(IpNet::from),
    }
}

fn address(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Whether a network is larger than any that one organisation has.
pub(crate) fn is_very_wide(net: &IpNet) -> bool {
    match net {
        IpNet::V4(net) => net.prefix_len() < 8,
        IpNet::V6(net) => net.prefix_len() < 16,
    }
}

/// The networks of a GlobalNetworkSet.
pub fn entries(set: &AnyResource) -> impl Iterator<Item = IpNet> {
    let nets = if let AnyResource::GlobalNetworkSet(set) = set { &set.spec.nets[..] } else { &[] };
    nets.iter().filter_map(|net| parse_net(net))
}

/// Networks for many lookups. Unlike [`Ranges`], it does not join neighbours, so messages can name them as they were written.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NetSet(Vec<IpNet>);

impl NetSet {
    /// The private and reserved networks.
    pub fn private() -> NetSet {
        NetSet::new(PRIVATE.iter().filter_map(|net| parse_net(net)).collect())
    }

    /// The networks can overlap.
    pub fn new(mut nets: Vec<IpNet>) -> NetSet {
        // A network is sorted before those that it contains, which are then left out.
        nets.sort_unstable_by_key(|net| (net.network(), net.prefix_len()));
        nets.dedup_by(|next, one| one.contains(&*next));
        NetSet(nets)
    }

    /// The networks, sorted and without overlaps.
    pub fn all(&self) -> &[IpNet] {
        &self.0
    }

    /// The networks that have an address of `net`.
    pub fn overlapping(&self, net: &IpNet) -> &[IpNet] {
        let rest = &self.0[self.0.partition_point(|own| own.broadcast() < net.network())..];
        &rest[..rest.partition_point(|own| own.network() <= net.broadcast())]
    }

    /// Whether the set has an address of `net`.
    pub fn overlaps(&self, net: &IpNet) -> bool {
        !self.overlapping(net).is_empty()
    }

    /// The addresses of `nets` that this set lacks, sorted. A network that it has in part is divided.
    pub fn remove_from(&self, nets: Vec<IpNet>) -> Vec<IpNet> {
        let mut rest = Vec::with_capacity(nets.len());
        for net in nets {
            match self.overlapping(&net) {
                [] => rest.push(net),
                [own] if own.contains(&net) => {}
                overlapping => {
                    let removed = Ranges::new(overlapping.iter().map(range_of));
                    let left = Ranges::new([range_of(&net)]).without(&removed);
                    rest.extend(Family::of(&net).nets(&left));
                }
            }
        }

        rest.sort_unstable();
        rest.dedup();
        rest
    }
}

#[test]
fn removal_divides_only_the_networks_that_overlap() {
    let nets = |text: &str| text.split(' ').filter_map(parse_net).collect::<Vec<_>>();
    let removed = NetSet::new(nets("192.0.2.5 10.0.0.0/8 2001:db8::/33"));
    assert_eq!(
        removed.remove_from(nets("192.0.2.0/29 10.1.0.0/16 198.51.100.0/24 2001:db8::/32")),
        nets("192.0.2.0/30 192.0.2.4 192.0.2.6/31 198.51.100.0/24 2001:db8:8000::/33")
    );
}
