//! The data of `status` and of the web page says at which interfaces a service is open, and what is forwarded and blocked.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_tests::typical_hosts::layout::Link;
use appliance_tests::typical_hosts::probes::Direction;
use ipnet::IpNet;
use serde_json::{Value, json};

use super::findings::{Disagreement, disagreement};
use super::queries::{Queries, items};
use super::round::{Offer, Packet, Round};
use super::rule::UNNAMED;
use super::trace::is_stopped_elsewhere;

/// What the product says about a group of packets.
#[derive(Clone, Copy)]
pub(super) enum Claim {
    Closed,
    OpenForSome,
    OpenForAll,
}

pub(super) fn check(round: &Round<'_>, queries: &Queries, host: &str) -> Vec<Disagreement> {
    let status = match queries.ask("exposures", &json!({"hosts": [host], "tiers": queries.is_page()})) {
        Ok(status) => status,
        Err(error) => return vec![disagreement("status fails", error)],
    };
    let exposure = &status["hosts"][0];
    if exposure["answered"] != true {
        return vec![disagreement("a member does not answer", host)];
    }
    let mut found = check_blocks(round, host, &status["blocks"]);
    for (offer, packets) in round.offers(host) {
        match entry(exposure, offer, &packets[0]) {
            Some(entry) => found.extend(check_service(round, host, entry, &packets)),
            None => found.push(disagreement("status lacks a service", packets[0].probe)),
        }
    }
    found.extend(check_forwarding(round, host, &exposure["forwarding"]));
    found
}

/// Compares a claim in the output that `subject` names with the packets.
pub(super) fn compare(
    round: &Round<'_>,
    host: &str,
    packets: &[Packet<'_>],
    claim: Claim,
    subject: &str,
) -> Option<Disagreement> {
    let passed = packets.iter().find(|packet| packet.passes());
    let is_stopped_here =
        |packet: &Packet<'_>| !packet.passes() && !is_stopped_elsewhere(round, packet.probe, host);
    let (kind, packet) = match claim {
        Claim::Closed => ("closed, but a packet passes", passed?),
        Claim::OpenForAll => {
            ("open for all, but a packet is lost", packets.iter().find(|packet| is_stopped_here(packet))?)
        }
        Claim::OpenForSome if passed.is_none() && packets.iter().all(is_stopped_here) => {
            ("open, but no packet passes", packets.first()?)
        }
        Claim::OpenForSome => return None,
    };
    Some(disagreement(format!("{subject}: {kind}"), packet.probe))
}

fn entry<'a>(exposure: &'a Value, offer: Offer, packet: &Packet<'_>) -> Option<&'a Value> {
    let mut entries = items(&exposure["services"]).chain(items(&exposure["protocols"]));
    entries.find(|entry| {
        entry["protocol"] == offer.service.protocol(packet.probe.family)
            && entry["port"].as_u64().unwrap_or(0) == u64::from(offer.service.port())
            && entry["forwardedAt"] == json!(offer.forwarded_at)
    })
}

fn check_service(round: &Round<'_>, host: &str, entry: &Value, packets: &[Packet<'_>]) -> Vec<Disagreement> {
    let claim = if entry["isOpen"] == true { Claim::OpenForSome } else { Claim::Closed };
    let mut found = Vec::from_iter(compare(round, host, packets, claim, "status of a service"));
    let mut by_side: BTreeMap<_, Vec<Packet<'_>>> = BTreeMap::new();
    for packet in packets {
        by_side.entry((packet.arriving(host), packet.probe.family.select(4, 6))).or_default().push(*packet);
    }
    for ((interface, version), packets) in by_side {
        let side = items(&entry["openOn"])
            .find(|side| side["interface"] == interface && side["ipVersion"] == version);
        let claim = match side {
            None => Claim::Closed,
            Some(side) if side["partly"] == true => Claim::OpenForSome,
            Some(_) => Claim::OpenForAll,
        };
        found.extend(compare(round, host, &packets, claim, "status of a service at an interface"));
    }
    found
}

fn check_forwarding(round: &Round<'_>, host: &str, forwarding: &Value) -> Vec<Disagreement> {
    let mut by_path: BTreeMap<_, Vec<Packet<'_>>> = BTreeMap::new();
    for (packet, hop) in round.at(host) {
        let is_vpn = |name: &str| round.site.layout(host).interface(name).link == Link::Vpn;
        let is_routed = hop.arriving != hop.leaving || hop.arriving.is_some_and(is_vpn);
        if hop.direction == Direction::Forwarded && hop.service == UNNAMED && is_routed {
            by_path
                .entry((hop.arriving, hop.leaving, packet.probe.family.select(4, 6)))
                .or_default()
                .push(packet);
        }
    }
    let mut found = Vec::new();
    for ((from, to, version), packets) in by_path {
        let is_path = |path: &&Value| {
            path["from"].as_str() == from && path["to"].as_str() == to && path["ipVersion"] == version
        };
        let claim = match items(&forwarding["paths"]).find(is_path) {
            // Within a VPN, rules can name clients and servers between which there is no probe.
            Some(path) if path["partly"] == true && from == to => continue,
            Some(path) if path["isOpen"] == true && path["partly"] == true => Claim::OpenForSome,
            Some(path) if path["isOpen"] == true => Claim::OpenForAll,
            _ => Claim::Closed,
        };
        found.extend(compare(round, host, &packets, claim, "status of forwarding"));
    }
    found
}

fn check_blocks(round: &Round<'_>, host: &str, blocks: &Value) -> Vec<Disagreement> {
    let mut found = Vec::new();
    for name in items(blocks).filter(|block| block["list"] != true).filter_map(|block| block["name"].as_str())
    {
        let network: IpNet =
            name.parse().unwrap_or_else(|_| name.parse::<IpAddr>().expect("an address").into());
        let blocked = round.at(host).filter(|(_, hop)| network.contains(&hop.source));
        let packets: Vec<_> = blocked.map(|(packet, _)| packet).collect();
        found.extend(compare(round, host, &packets, Claim::Closed, "status of a block"));
    }
    found
}
