//! Writes the notes of a trace about one host on the way: at which interface the packet is assumed to arrive, where the host routes it, and
//! how NAT changes it. For example: "gw forwards this port to 10.0.0.5:80".
//! A *hop* is one such host, with its evaluation of the packet.

use std::net::{Ipv4Addr, SocketAddr};

use appliance_resources::Message;
use appliance_resources::address::Family;
use appliance_resources::host::nat::NatTarget;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::network::{HostNetwork, OWN_NAT_TABLE};
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::stage::{InterfaceSide, Stage};
use appliance_resources::packet::{LOOPBACK, Packet, Path, UDP};
use appliance_resources::rule::verdict::Verdict;

use super::answer::{Answer, NoteKind, Remark};
use super::doubts::{Doubt, DoubtKind};
use super::route::Hop;
use crate::evaluator::Evaluator;

/// Notes what the answer assumes about the way through a host, and why the packet may not take it.
pub(super) fn add_way_notes(
    answer: &mut Answer,
    hop: &Hop<'_>,
    network: &HostNetwork,
    evaluator: &Evaluator,
) {
    let (node, packet) = (hop.node, &hop.evaluation.request.packet);
    let (source, destination) = (packet.source.ip(), packet.final_destination().ip());
    if let Some(arriving) = hop.path.interface(InterfaceSide::Arriving)
        && hop.assumes_arrival
        && network.links().any(|(name, _)| name != arriving && name != LOOPBACK)
    {
        let mut others = network.possible_arrivals(source, packet.destination.ip());
        others.retain(|name| *name != arriving);
        let other = if others.is_empty() { "another one".to_owned() } else { others.join(" or ") };
        answer.note(
            NoteKind::Other,
            format!("assumed: the packet arrives at {node} on {arriving}; for {other}, use --interface"),
        );
    }

    if let Path::Through { from, to } = &packet.path {
        if evaluator.bypasses_rules(packet) {
            answer.note(NoteKind::Other, format!("the packet stays within the bridge {from} of {node}"));
        } else if !evaluator.forwards(packet) {
            let family = Family::of_address(source);
            let exception =
                if source.is_ipv4() && !network.own_nat.is_empty() { " except for its NAT" } else { "" };
            let lost =
                format!("{node} does not forward {family}{exception}, so the packet is lost whatever ");
            answer.note(NoteKind::NotForwarded, Message::from(lost).then("the rules say"));
        } else if !network.omits_interfaces && network.leaving(Some(from), source, destination).is_empty() {
            answer.note(NoteKind::Other, format!("{node} has no route to {destination}"));
        } else {
            answer.note(NoteKind::Other, format!("{node} routes the packet from {from} to {to}"));
        }
    }
}

/// Names the source that masquerading gives to the packet. Scripts get this note for another program's masquerading only if a later host
/// decides about that source.
pub(super) fn add_source_note(answer: &mut Answer, hop: &Hop<'_>, has_next_host: bool) {
    let Some((table, source)) = hop.new_source.found else { return };
    let node = hop.node;
    let server = hop.evaluation.request.packet.final_destination().ip();

    let place = if table == OWN_NAT_TABLE { String::new() } else { format!(" in table {table}") };
    let text = format!("{node} masquerades the connection{place}, so {server} sees {source} as the client");
    if table == OWN_NAT_TABLE || has_next_host {
        answer.note(NoteKind::Other, text);
    } else {
        answer.remarks.push(Remark { kind: NoteKind::Other, text });
    }
}

/// The note for a host that accepts a broadcast or multicast DHCP request, but denies the reply. Connection tracking does not relate the two.
pub(super) fn dhcp_note(hop: &Hop<'_>, network: &HostNetwork, evaluator: &Evaluator) -> Option<String> {
    let request = &hop.evaluation.request.packet;
    let Path::In { from: interface } = &request.path else { return None };
    if request.protocol != UDP
        || !network.is_group(request.destination.ip())
        || hop.evaluation.verdict() == Verdict::Deny
    {
        return None;
    }

    let family = Family::of_address(request.source.ip());
    let port = request.destination.port();
    let dhcp =
        DHCP.iter().find(|dhcp| !dhcp.is_ingress && dhcp.family == family && dhcp.destination == port)?;
    let (_, own) =
        network.links().find(|(name, net)| *name == interface.as_str() && Family::of(net) == family)?;

    let server = SocketAddr::new(own.addr(), port);
    let mut client = SocketAddr::new(request.source.ip(), dhcp.source?);
    if client.ip() == Ipv4Addr::UNSPECIFIED {
        client.set_ip(Ipv4Addr::BROADCAST.into());
    }

    let reply = Packet::new(Path::Out { to: interface.clone() }, UDP, server, client);
    (evaluator.verdict(&reply) == Verdict::Deny).then(|| {
        format!(
            "{} denies the reply of a DHCP server, which is a new outgoing connection from {server} to {client}/udp",
            hop.node
        )
    })
}

/// Where the DNAT rules of a host send the connection. The note is the same for all routes that differ only in the chosen target.
pub(super) fn translation_note(hop: &Hop<'_>) -> Option<Message> {
    let (node, packet) = (hop.node, &hop.evaluation.request.packet);
    let (table, _) = hop.nat.found?;
    let to = packet.translated_to?;
    if table == OWN_NAT_TABLE {
        return Some(match to.port() {
            0 => format!("{node} forwards this address to {}", to.ip()).into(),
            _ => format!("{node} forwards this port to {to}").into(),
        });
    }

    if hop.nat.has_choice() {
        let name = |outcome: Option<(&str, &NatTarget)>| {
            outcome.map_or(packet.destination, |(_, target)| target.apply(packet.destination)).to_string()
        };
        let count = hop.nat.outcomes().count();
        let targets = first_names(hop.nat.outcomes().take(NAMED_MAX).map(name), NAMED_MAX);
        let further =
            if count > NAMED_MAX { format!(" and {} more", count - NAMED_MAX) } else { String::new() };

        let note = format!(
            "{node} sends each connection to one of {count} targets (DNAT in table {table}): {targets}{further}"
        );
        return Some(note.into());
    }

    let note =
        Message::from(format!("{node} publishes this port: table {table} translates it to {to} (DNAT)"));
    let is_published = hop.evaluation.request.stages.iter().any(|met| met.stage == Stage::Published);
    if is_published || !matches!(packet.path, Path::Through { .. }) {
        return Some(note);
    }

    let note = note.then("; the packet is forwarded, so only ");
    Some(note.then("rules with --forward apply on this host"))
}

/// Why an answer is not certain.
pub(super) fn doubt_note(Doubt { node, table, kind }: Doubt<'_>) -> String {
    match kind {
        DoubtKind::Destination => {
            format!("{node} cannot tell whether a DNAT rule in table {table} forwards the packet")
        }
        DoubtKind::Outline => {
            format!(
                "{node} has too many DNAT rules in table {table} to report them, and has not told those for this port"
            )
        }
        DoubtKind::Source => {
            format!("{node} cannot tell whether a rule in table {table} changes the source of the packet")
        }
    }
}
