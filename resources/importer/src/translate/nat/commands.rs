//! Decides whether the flags of `port-forward` and `masquerade` can name the packets of a NAT rule, and writes them.
//!
//! For example, `-p tcp --dport 8080 -j DNAT --to 10.0.0.5:80` becomes a `port-forward`. The input is a rule with its *pieces*, the sets of
//! packets that it translates. The result is a list of [`Part`]s, or `None` if a command would mean something else. [`specs`] then joins the
//! parts to commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::NatSpec;
use appliance_resources::is_visible_to_others;
use appliance_resources::kinds::nat_policy::{NAT_SOURCES_MAX, PRIVATE_IPV6, check_source, check_target};
use appliance_resources::nat::PortForward;
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::protection::{Bridge, comment_text};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface::PATTERNS_MAX;
use ipnet::IpNet;

use super::Allowed;
use super::rules::{NatRule, Piece};
use crate::model::firewall::Firewall;
use crate::model::interfaces;
use crate::model::packets::{Field, PING, Packets};
use crate::translate::decision::{Decision, Decisions, Verdict};
use crate::translate::host::Host;
use crate::translate::lists::is_negation;
use crate::translate::services;

/// The default ports of the cluster, which no forward can take.
const CLUSTER_PORTS: [u16; 2] = [2380, 6443];

/// Packets that one command can name.
pub(super) struct Part {
    pub(super) family: Family,
    pub(super) packets: Packets,
    pub(super) action: Action,
}

/// What a command does with its packets. A forward applies at the `public` address, or with `None` at all addresses of the host. It leads to
/// `address` and `port`, where `None` means the host itself and the same port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Forward { public: Option<IpAddr>, address: Option<IpAddr>, port: Option<u16>, masquerades: bool },
    Masquerade,
}

/// The parts of `port-forward` for a DNAT rule. Returns `None` if the commands would mean something else than the rule.
pub(super) fn of_forward(
    rule: &NatRule,
    masquerading: &[NatRule],
    host: &Host,
    allowed: &[Allowed; 2],
    notes: &mut BTreeSet<String>,
) -> Option<Vec<Part>> {
    if rule.is_doubtful {
        return None;
    }
    let masqueraded_pieces = || masquerading.iter().flat_map(|rule| &rule.pieces);
    let pieces_without_fixed_source =
        || masquerading.iter().filter(|rule| rule.source.is_none()).flat_map(|rule| &rule.pieces);

    let mut parts = Vec::new();
    for piece in &rule.pieces {
        let family = piece.family;
        let (address, port) = target(piece)?;
        let publics = if is_at_host(piece, masqueraded_pieces(), host) {
            vec![None]
        } else {
            named_addresses(piece, host)?
        };

        for packets in allowed[family as usize].parts_of(piece) {
            if packets[Field::Destination] != piece.packets[Field::Destination]
                || !can_forward(&packets, host)
            {
                return None;
            }
            let packets = with_named_interfaces(packets, host, notes)?;
            if !has_interfaces(&packets) {
                continue;
            }

            // The forward masquerades its clients if the other firewall does that after the translation.
            let translated = Piece { family, packets: packets.clone(), to: piece.to }.translated(host);
            let masquerades = translated.is_some_and(|after| {
                pieces_without_fixed_source()
                    .any(|piece| piece.family == family && piece.packets.covers(&after.packets))
            });
            for public in publics.iter().copied() {
                let action = Action::Forward { public, address, port, masquerades };
                parts.push(Part { family, packets: packets.clone(), action });
            }
        }
    }

    if parts.iter().any(|part| matches!(part.action, Action::Forward { public: None, .. })) {
        notes.insert(
            "A port forward applies at all addresses of the host, and not to connections that only pass through it. It also works \
             for clients in the network of its target."
                .to_owned(),
        );
    } else if !parts.is_empty() {
        notes.insert(
            "A port forward with --address also works for clients in the network of its target.".to_owned(),
        );
    }
    parts.iter().all(has_few_sources).then_some(parts)
}

/// The parts of `masquerade` for a rule with masquerading or SNAT. Returns `None` if the commands would mean something else than the rule.
/// `published` has the connections of the DNAT rules that rely on the masquerading of the other firewall.
pub(super) fn of_masquerading(
    rule: &NatRule,
    firewall: &Firewall,
    host: &Host,
    allowed: &[Allowed; 2],
    published: &[Piece],
    notes: &mut BTreeSet<String>,
) -> Option<Vec<Part>> {
    // SNAT for all sources also translates the connections of the host itself, which `masquerade` does not.
    let has_all_sources = |piece: &Piece| {
        piece.packets[Field::Source] == piece.family.addresses()
            && piece.packets[Field::Arriving] == Ranges::all()
    };

    let is_unusable_source = |source| {
        host.includes_other_hosts
            || check_source(source, &[], &[]).is_err()
            || rule.pieces.iter().any(has_all_sources)
    };

    if rule.is_doubtful || rule.precedes_unknown || rule.source.is_some_and(is_unusable_source) {
        return None;
    }

    // Take the allowed packets of each piece, except pings, and except those to the targets of DNAT or from Docker's bridges.
    let mut parts = Vec::new();
    for piece in &rule.pieces {
        let family = piece.family;
        let to_targets = Vec::from_iter(published.iter().filter(|other| other.family == family));
        let targets = Ranges::union(to_targets.iter().map(|other| &other.packets[Field::Destination]));

        for packets in allowed[family as usize].parts_of(piece) {
            if packets[Field::Protocol] == Ranges::of([PING]) {
                notes.insert(
                    "Pings are masqueraded only for the clients whose other connections are forwarded too."
                        .to_owned(),
                );
            } else if !targets.covers(&packets[Field::Destination]) && !is_from_containers(&packets, firewall)
            {
                let packets =
                    with_named_interfaces(with_private_sources(packets, family, host, notes)?, host, notes)?;
                if has_interfaces(&packets) {
                    parts.push(Part { family, packets, action: Action::Masquerade });
                }
            }
        }

        // The commands must still masquerade the connections of those DNAT rules.
        let is_in_parts = |packets: Packets| {
            parts.iter().any(|part| part.family == family && part.packets.covers(&packets))
        };
        if !to_targets.iter().filter_map(|other| other.packets.and(&piece.packets)).all(is_in_parts) {
            return None;
        }
    }

    // `masquerade` has flags for interfaces, sources and a few excepted destinations, but not for protocols or ports.
    let fits_flags = |part: &Part| {
        let all = Packets::all(part.family);
        let unnamed = [Field::Protocol, Field::Port, Field::SourcePort];

        // The command also allows the connections that it leaves untranslated.
        let allows_exception = |packets: Packets| {
            let excepted = Piece { family: part.family, packets: packets.clone(), to: None };
            Decisions::from_iter(
                allowed[part.family as usize]
                    .parts_of(&excepted)
                    .into_iter()
                    .map(|part| Decision::new(part, Verdict::ALLOW)),
            )
            .covers(&packets)
        };
        let can_name_exception = is_negation(part.family, &part.packets[Field::Destination])
            && part.exception().len() <= NAT_SOURCES_MAX;

        unnamed.into_iter().all(|field| part.packets[field] == all[field])
            && part.excepted_packets().is_none_or(|packets| can_name_exception && allows_exception(packets))
    };
    if !host.network.forwards_ipv4 {
        // Such a rule has no effect now. As a command, it would switch forwarding on and make the host a relay for everybody.
        let is_for_everybody = |part: &Part| {
            let all = Packets::all(part.family);
            [Field::Arriving, Field::Source].into_iter().all(|field| part.packets[field] == all[field])
        };
        if parts.iter().any(is_for_everybody) {
            return None;
        }

        notes.insert(
            "This host does not forward IPv4 now, and `masquerade` switches that on for its connections."
                .to_owned(),
        );
    }
    parts.iter().all(|part| fits_flags(part) && has_few_sources(part)).then_some(parts)
}

/// Whether the commands for `rules[index]` leave each packet to the same rule as before. `converted` has the parts of the later rules.
///
/// The order of the other firewall is lost. Afterwards, the rules that are kept come first, and among our commands the narrowest one.
pub(super) fn keeps_order(
    rules: &[NatRule],
    index: usize,
    parts: &[Part],
    converted: &[Option<Vec<Part>>],
) -> bool {
    let rule = &rules[index];
    let prefixes = |parts: &[Part]| {
        let nets = parts.iter().flat_map(|part| part.family.nets(&part.packets[Field::Source]));
        BTreeSet::from_iter(nets.map(|net| net.prefix_len()))
    };

    // Another rule would not get the packets that this one leaves untranslated. An earlier rule with another source still comes first.
    let earlier = || rules[..index].iter().filter(|other| other.source == rule.source);
    let others = || earlier().chain(&rules[index + 1..]);
    let hides_other = |part: &Part| {
        part.excepted_packets()
            .is_some_and(|packets| others().any(|other| other.overlaps(part.family, &packets)))
    };

    // A later rule with another source would take over common packets, unless it becomes a command for wider networks.
    let loses_to = |(later, its_parts): (&NatRule, &Option<Vec<Part>>)| {
        let is_wider = its_parts
            .as_deref()
            .is_some_and(|its_parts| prefixes(its_parts).last() < prefixes(parts).first());
        later.source != rule.source
            && !is_wider
            && parts.iter().any(|part| later.overlaps(part.family, &part.packets))
    };

    !parts.iter().any(hides_other) && !rules.iter().zip(converted).skip(index + 1).any(loses_to)
}

impl Part {
    /// For masquerading: the destinations that it leaves untranslated.
    fn exception(&self) -> Vec<IpNet> {
        let Action::Masquerade = self.action else { return Vec::new() };

        self.family.nets(&self.family.addresses().without(&self.packets[Field::Destination]))
    }

    fn excepted_packets(&self) -> Option<Packets> {
        let destinations = self.family.addresses().without(&self.packets[Field::Destination]);

        (!destinations.is_empty()).then(|| self.packets.with(Field::Destination, destinations))
    }
}

/// The commands for the parts of one rule. Parts that differ only in their clients or their IP version become one command.
pub(super) fn specs(parts: &[Part], rule: &NatRule, host: &Host) -> Vec<NatSpec> {
    // Group the sources of each IP version by all other flags of their command.
    let mut clients: BTreeMap<_, [Ranges; 2]> = BTreeMap::new();
    for part @ Part { family, packets, action } in parts {
        let ports = if *action == Action::Masquerade { None } else { services::names(packets) };
        let names = |field| (packets[field] != Ranges::all()).then(|| interfaces::patterns(&packets[field]));

        let key = (
            *action,
            ports.unwrap_or_default(),
            names(Field::Arriving),
            names(Field::Leaving),
            part.exception(),
        );
        let sources = &mut clients.entry(key).or_default()[*family as usize];
        *sources = Ranges::union([&*sources, &packets[Field::Source]]);
    }

    let mut specs = Vec::new();
    for ((action, ports, on, out_on, except), sources) in clients {
        let nets =
            Vec::from_iter(Family::ALL.iter().flat_map(|family| family.nets(&sources[*family as usize])));
        let needs_from = sources != default_clients(action) || (action == Action::Masquerade && on.is_none());
        let comment = rule.comment.as_deref().map(comment_text);
        let mut spec = NatSpec { ports, on, comment, at: Some(vec![host.to.clone()]), ..NatSpec::default() };

        if let Action::Forward { public, address, port, masquerades } = action {
            spec.address = public.map(|public| vec![public.to_string()]);
            let forward =
                PortForward { public, protocols: Vec::new(), ports: 0..=0, address, port, masquerades };
            spec.to = Some(vec![forward.target_text()]);
            spec.masquerade = masquerades;
        } else {
            spec.out_on = Some(out_on.unwrap_or_else(|| vec!["any".to_owned()]));
            spec.source = rule.source.map(|source| vec![source.to_string()]);
            spec.except = (!except.is_empty()).then(|| except.iter().map(net_text).collect());
        }

        // Each part has few sources, but several parts together can have more than one command takes.
        for nets in nets.chunks(NAT_SOURCES_MAX) {
            let from = needs_from.then(|| nets.iter().map(net_text).collect());
            specs.push(NatSpec { from, ..spec.clone() });
        }
    }
    specs
}

/// The clients of a command without `--from`.
fn default_clients(action: Action) -> [Ranges; 2] {
    Family::ALL.map(|family| match action {
        Action::Forward { public, address, .. }
            if address.or(public).is_some_and(|one| Family::of_address(one) != family) =>
        {
            Ranges::default()
        }
        Action::Masquerade if family == Family::V6 => Ranges::new(family.range(&PRIVATE_IPV6)),
        _ => family.addresses(),
    })
}

/// The address and the port for `--to`. Returns `None` if `port-forward` cannot have this target.
fn target(piece: &Piece) -> Option<(Option<IpAddr>, Option<u16>)> {
    let to = piece.to?;
    let address = to.address.map(|number| piece.family.address(number));
    let port = match to.ports {
        // With a range as the target, the kernel keeps a port that is within it.
        Some(range) if Ranges::new([range]).covers(&piece.packets[Field::Port]) => None,
        Some((first, last)) if first == last => Some(u16::try_from(first).ok()?),
        Some(_) => return None,
        None => None,
    };

    // A redirect to the host itself must change the port.
    let is_valid = address.map_or(port.is_some(), |address| check_target(address, &[]).is_ok());
    is_valid.then_some((address, port))
}

/// Whether a DNAT rule is for all addresses of the host that its clients use, so that the forward needs no `--address`.
fn is_at_host<'a>(piece: &Piece, mut masqueraded: impl Iterator<Item = &'a Piece>, host: &Host) -> bool {
    let Piece { family, packets, .. } = piece;
    let arriving = &packets[Field::Arriving];

    if packets[Field::Destination] != family.addresses() {
        let links = host.network.links().filter(|(name, _)| arriving.overlaps(&interfaces::matching(name)));
        let own = links
            .map(|(_, net)| net.addr())
            .filter(is_visible_to_others)
            .filter_map(|own| family.number(own));
        return !host.includes_other_hosts && Ranges::of(own) == packets[Field::Destination];
    }

    // A rule for inner clients without a destination intercepts their connections to the internet, for example for a proxy.
    let has_only_inner_clients = |inner: &Piece| {
        let is_inner_interface = !arriving.overlaps(&inner.packets[Field::Leaving]);
        let is_inner_network = inner.packets[Field::Source] != family.addresses()
            && inner.packets[Field::Source].covers(&packets[Field::Source]);
        inner.family == *family && (is_inner_interface || is_inner_network)
    };
    let uplinks = host.network.routing.uplinks(*family);
    let has_uplink = uplinks.iter().any(|name| arriving.overlaps(&interfaces::matching(name)));

    let is_for_outside = has_uplink && packets[Field::Source] == family.addresses();
    is_for_outside || !masqueraded.any(has_only_inner_clients)
}

/// The values of `--address` for a rule that names some addresses of the host. `None` if it has any other destination.
fn named_addresses(piece: &Piece, host: &Host) -> Option<Vec<Option<IpAddr>>> {
    let destinations = &piece.packets[Field::Destination];
    let own = host.network.links().map(|(_, net)| net.addr()).filter(is_visible_to_others);
    let named = BTreeSet::from_iter(
        own.filter_map(|own| piece.family.number(own)).filter(|own| destinations.has(*own)),
    );

    let has_only_own = Ranges::of(named.iter().copied()).covers(destinations);
    (has_only_own && !host.includes_other_hosts)
        .then(|| named.into_iter().map(|own| Some(piece.family.address(own))).collect())
}

/// Whether `port-forward` can take these packets: TCP or UDP from any source port, and neither SSH nor a port of the cluster.
fn can_forward(packets: &Packets, host: &Host) -> bool {
    let kept = Ranges::of(host.ssh_ports.iter().chain(&CLUSTER_PORTS).copied());
    let takes_kept_port = packets[Field::Protocol].has(TCP) && packets[Field::Port].overlaps(&kept);

    Ranges::of([TCP, UDP]).covers(&packets[Field::Protocol])
        && packets[Field::SourcePort] == Packets::all(Family::V4)[Field::SourcePort]
        && !takes_kept_port
}

/// Whether `--from` can list the sources. It takes only networks, so a large set would lose its name, and a negation would become a long list.
fn has_few_sources(part: &Part) -> bool {
    let sources = &part.packets[Field::Source];

    !is_negation(part.family, sources) && part.family.nets(sources).len() <= NAT_SOURCES_MAX
}

/// Whether the packets come from Docker's bridges. Docker masquerades these connections itself.
fn is_from_containers(packets: &Packets, firewall: &Firewall) -> bool {
    let is_of_docker = |name: &String| {
        ["docker0", "br-*"].contains(&name.as_str())
            || (name.starts_with("br-") && Bridge::of(name).is_some())
    };

    firewall.has_chain("DOCKER") && interfaces::patterns(&packets[Field::Arriving]).iter().all(is_of_docker)
}

/// Limits the IPv6 sources to private addresses, because `masquerade` translates no others. Returns `None` if the rule names public ones.
fn with_private_sources(
    packets: Packets,
    family: Family,
    host: &Host,
    notes: &mut BTreeSet<String>,
) -> Option<Packets> {
    let private = &default_clients(Action::Masquerade)[family as usize];
    if private.covers(&packets[Field::Source]) {
        return Some(packets);
    }
    if packets[Field::Source] != family.addresses() {
        return None;
    }

    if host.may_use_ipv6() {
        notes.insert("Of IPv6, only private addresses (fc00::/7) are masqueraded. Public ones are forwarded without NAT.".to_owned());
    }
    Some(packets.with(Field::Source, private.clone()))
}

/// Replaces "all interfaces except some", which a command cannot say, with the other interfaces that the host has. Returns `None` if other
/// hosts get the rules too, or if there are too many names.
fn with_named_interfaces(mut packets: Packets, host: &Host, notes: &mut BTreeSet<String>) -> Option<Packets> {
    for field in [Field::Arriving, Field::Leaving] {
        if interfaces::widened(&packets[field]) != packets[field] {
            if host.includes_other_hosts {
                return None;
            }
            notes.insert(
                "NAT for all interfaces except some is imported for those that have an address now."
                    .to_owned(),
            );

            let present = Vec::from_iter(host.network.links().map(|(name, _)| interfaces::matching(name)));
            packets[field] = interfaces::ignore_loopback(&Ranges::union(&present)).and(&packets[field]);
        }

        if interfaces::patterns(&packets[field]).len() > PATTERNS_MAX {
            return None;
        }
    }
    Some(packets)
}

fn has_interfaces(packets: &Packets) -> bool {
    !packets[Field::Arriving].is_empty() && !packets[Field::Leaving].is_empty()
}
