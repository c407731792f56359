//! Addresses, networks and ranges as people write them.

use std::net::IpAddr;

use appliance_resources::{AnyResource, parse_net};
use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};

/// Upper limit for the networks of one list, before repetitions are removed. A range can stand for 250.
pub const NETS_MAX: usize = 4_000_000;

/// The networks of these arguments, sorted and without repetitions. A download that has failed must not empty a list, so there must
/// be one.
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

/// Parses an argument. Host bits are probably a typing error, which could name a large part of the internet.
pub(crate) fn typed(text: &str) -> Result<Vec<IpNet>, String> {
    match parse_net(text) {
        Some(net) if net != net.trunc() => Err(format!(
            "has host bits; write {} for the network, or {} for the address",
            net.trunc(),
            net.addr()
        )),
        _ => entry(text).ok_or_else(|| "is no address, network or range".to_owned()),
    }
}

/// Whether a word is meant as an address, and not as a name.
pub(crate) fn looks_like_address(text: &str) -> bool {
    text.contains([':', '/']) || (text.contains('.') && !text.contains(char::is_alphabetic))
}

/// An address, a network with a length or a mask, or a range.
pub fn entry(text: &str) -> Option<Vec<IpNet>> {
    let address = |text: &str| text.parse::<IpAddr>().ok().map(|address| address.to_canonical());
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
    let with_mask = || {
        text.split_once('/').and_then(|(net, mask)| IpNet::with_netmask(address(net)?, address(mask)?).ok())
    };
    Some(vec![address(text).map(IpNet::from).or_else(|| parse_net(text)).or_else(with_mask)?.trunc()])
}

/// The networks of a GlobalNetworkSet.
pub(crate) fn entries(set: &AnyResource) -> impl Iterator<Item = IpNet> {
    let nets = if let AnyResource::GlobalNetworkSet(set) = set { &set.spec.nets[..] } else { &[] };
    nets.iter().filter_map(|net| parse_net(net))
}

/// Networks for many lookups.
pub(crate) struct NetSet(Vec<IpNet>);

impl NetSet {
    pub(crate) fn new(mut nets: Vec<IpNet>) -> NetSet {
        // A network is sorted before those that it contains, which are then left out.
        nets.sort_unstable_by_key(|net| (net.network(), net.prefix_len()));
        nets.dedup_by(|next, one| one.contains(&*next));
        NetSet(nets)
    }

    /// The networks, sorted and without overlaps.
    pub(crate) fn all(&self) -> &[IpNet] {
        &self.0
    }

    /// The networks that have an address of `net`.
    pub(crate) fn overlapping(&self, net: &IpNet) -> &[IpNet] {
        let rest = &self.0[self.0.partition_point(|own| own.broadcast() < net.network())..];
        &rest[..rest.partition_point(|own| own.network() <= net.broadcast())]
    }

    pub(crate) fn overlaps(&self, net: &IpNet) -> bool {
        !self.overlapping(net).is_empty()
    }
}
