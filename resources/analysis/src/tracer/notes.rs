//! What the network of a host means for an answer.

use appliance_resources::address::Family;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::stage::{InterfaceSide, Stage};
use appliance_resources::packet::{LOOPBACK, Path};
use appliance_resources::rule::verdict::Verdict;

use super::route::Hop;

/// What the answer assumes about the way through a host, and why the packet may not take it.
pub(super) fn way_notes(hop: &Hop<'_>, network: &HostNetwork) -> Vec<String> {
    let (node, packet) = (hop.node, &hop.evaluation.request.packet);
    let (source, destination) = (packet.source.ip(), packet.final_destination().ip());
    let mut notes = Vec::new();
    if let Some(arriving) = hop.path.interface(InterfaceSide::Arriving)
        && hop.assumes_arrival
        && network.links().any(|(name, _)| name != arriving && name != LOOPBACK)
    {
        let mut others = network.possible_arrivals(source, packet.destination.ip());
        others.retain(|name| *name != arriving);
        let other = if others.is_empty() { "another one".to_owned() } else { others.join(" or ") };
        notes.push(format!(
            "assumed: the packet arrives at {node} on {arriving}; for {other}, use --interface"
        ));
    }
    if let Path::Through { from, to } = &packet.path {
        if !network.forwards(source) && from != to {
            let family = Family::of_address(source);
            notes.push(format!(
                "{node} does not forward {family}, so the packet is lost whatever the policy says"
            ));
        } else if !network.omits_interfaces && network.leaving(Some(from), source, destination).is_empty() {
            notes.push(format!("{node} has no route to {destination}"));
        } else {
            notes.push(format!("{node} routes the packet from {from} to {to}"));
        }
    }
    notes
}

/// What the DNAT rules of a host mean for the answer.
pub(super) fn nat_notes(hop: &Hop<'_>, verdict: Verdict) -> Vec<String> {
    let (node, packet) = (hop.node, &hop.evaluation.request.packet);
    let found = hop.nat.found.zip(packet.translated_to).map(|((table, _), to)| {
        let forwarded = match packet.path {
            Path::Through { .. }
                if !hop.evaluation.request.stages.iter().any(|met| met.stage == Stage::Published) =>
            {
                "; the packet is forwarded, so only policies with applyOnForward apply on this host"
            }
            _ => "",
        };
        format!("{node} publishes this port: table {table} translates it to {to} (DNAT){forwarded}")
    });
    let doubt = hop.nat.doubt.filter(|_| verdict == Verdict::Deny).map(|table| {
        format!(
            "the port may be open nevertheless: {node} cannot tell whether a DNAT rule in table {table} forwards the packet; check \
             with --live, or name the new destination with --dnat"
        )
    });
    found.into_iter().chain(doubt).collect()
}
