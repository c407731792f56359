//! The preview of `protect` is true afterwards, and names everything that the command has closed.

use appliance_tests::typical_hosts::layout::Service;
use appliance_tests::typical_hosts::probes::Direction;

use super::findings::{Disagreement, disagreement};
use super::round::{Offer, Packet, Round};
use super::rule::UNNAMED;
use super::status::{Claim, compare};
use super::status_text::{self, Text};
use super::trace::{self, is_stopped_elsewhere};

pub(super) fn check(round: &Round<'_>, host: &str, text: &Text<'_>) -> Vec<Disagreement> {
    let mut found = status_text::check(round, host, text, "the preview");
    found.extend(check_interfaces(round, host, text));
    found.extend(check_paths(round, host, text));
    for (packet, hop) in round.at(host).filter(|(packet, _)| packet.has_closed()) {
        let is_named = match (hop.direction, hop.service) {
            (Direction::Outgoing, Service::Raw(..)) => {
                text.titles_of(Offer { service: hop.service, forwarded_at: None }).contains(&"Cannot send")
            }
            (Direction::Outgoing, _) => !text.line("Outgoing").is_empty(),
            (Direction::Forwarded, _) if hop.destination == packet.probe.destination => {
                text.line("Not forwarded").contains(&path(&packet, host).as_str())
            }
            _ => continue,
        };
        if !is_named && !trace::is_denied_on_purpose(round, packet.probe, host) {
            let kind = format!("the preview does not name what closes: {:?}", hop.direction);
            found.push(disagreement(kind, format!("{}\n{}", packet.probe, text.0)));
        }
    }
    found
}

/// A service that closes at one interface needs another line than "Stays open".
fn check_interfaces(round: &Round<'_>, host: &str, text: &Text<'_>) -> Vec<Disagreement> {
    let mut found = Vec::new();
    for (offer, packets) in round.offers(host) {
        if text.titles_of(offer) != ["Stays open"] {
            continue;
        }
        for interface in &round.site.layout(host).interfaces {
            let here = || packets.iter().filter(|packet| packet.arriving(host) == interface.name);
            if let Some(closed) = here().find(|packet| packet.has_closed())
                && !here().any(Packet::passes)
                && !here().any(|packet| is_stopped_elsewhere(round, packet.probe, host))
            {
                let example = format!("{}\n{}", closed.probe, text.0);
                found.push(disagreement("the preview does not name an interface that closes", example));
            }
        }
    }
    found
}

fn check_paths(round: &Round<'_>, host: &str, text: &Text<'_>) -> Vec<Disagreement> {
    let mut found = Vec::new();
    let on_path = |name: &str| {
        let packets = round.at(host).map(|(packet, _)| packet);
        packets
            .filter(|packet| packet.probe.service == UNNAMED && path(packet, host) == name)
            .collect::<Vec<_>>()
    };
    for name in text.line("Still forwarded") {
        found.extend(compare(round, host, &on_path(name), Claim::OpenForSome, "the preview of forwarding"));
    }
    for name in text.line("Not forwarded") {
        let packets = on_path(name);
        if !packets.is_empty() && packets.iter().all(Packet::passes) {
            found.push(disagreement("the preview of forwarding: closes, but all packets pass", name));
        }
    }
    found
}

fn path(packet: &Packet<'_>, host: &str) -> String {
    let leaving = packet.probe.at(host).and_then(|hop| hop.leaving).unwrap_or_default();
    format!("{} to {leaving}", packet.arriving(host))
}
