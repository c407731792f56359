//! Chooses `--ssh-from` and `--ssh-on` for `protect`, from the clients that the other firewall admits to SSH.
//!
//! SSH is a failsafe port for the clients that these options name: no rule can close it for them. So the options may name only clients that
//! the other firewall admits without any further condition. Ordinary rules admit the others.

use std::collections::BTreeSet;

use appliance_planner::text::quoted_words;
use appliance_resources::Message;
use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::ProtectSpec;
use appliance_resources::compact::CompactSort;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::{LOOPBACK, TCP};
use appliance_resources::protection::Bridge;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface::PATTERNS_MAX;

use super::decision::{Decision, Verdict};
use super::hooks;
use super::host::{Findings, Host};
use crate::model::addresses::multicast;
use crate::model::interfaces;
use crate::model::packets::{Field, Packets};

/// Upper limit for the networks of one IP version in `--ssh-from`.
const NETS_MAX: usize = 8;
/// How many networks `--ssh-from` keeps if there are too many. It keeps the widest ones.
const WIDEST: usize = 2;

/// Upper limit for the interfaces and patterns that are tried for `--ssh-on`.
const CANDIDATES_MAX: usize = 16;

/// The clients that can always log in.
pub(super) struct Clients {
    ports: Vec<u16>,
    /// The interfaces at which they arrive.
    on: Ranges,
    /// Their addresses, for each IP version.
    from: [Ranges; 2],
}

/// Sets the options of `protect`. Returns the clients whose rules these options replace.
pub(super) fn choose_clients(
    incoming: &mut [Vec<Decision>; 2],
    host: &Host,
    protect: &mut ProtectSpec,
    findings: &mut Findings,
) -> Option<Clients> {
    incoming.iter_mut().for_each(|decisions| spare_from_limits(decisions, host));
    let found = Clients::find(incoming, host, Ranges::all()).or_else(|| at_some_interfaces(incoming, host));
    let Some(mut clients) = found else {
        findings.note("No network reaches SSH without further conditions, so SSH is no failsafe port, and only rules open it.");
        protect.ssh_from = Some(vec!["127.0.0.1".to_owned()]);
        protect.ssh_on = Some(vec!["any".to_owned()]);
        return None;
    };

    if clients.ports.len() < host.ssh_ports.len() {
        protect.ssh_ports.clone_from(&clients.ports);
    }
    let is_for_all = clients.from == Family::ALL.map(Family::addresses);
    let is_everywhere = clients.on == Ranges::all();
    if is_for_all && is_everywhere {
        return Some(clients);
    }

    let any = vec!["any".to_owned()];
    let before_reduction = clients.from.clone();
    protect.ssh_on = Some(if is_everywhere { any.clone() } else { interfaces::patterns(&clients.on) });
    protect.ssh_from = Some(if is_for_all { any } else { clients.reduce(findings) });

    // If the networks are only a part of the clients, the rule for all of them is easier to read than one for the rest.
    let names_all_clients = clients.from == before_reduction;
    names_all_clients.then_some(clients)
}

/// Finds the clients at the interface that people most likely use, and adds the other interfaces that admit the same clients.
fn at_some_interfaces(incoming: &[Vec<Decision>; 2], host: &Host) -> Option<Clients> {
    let allowing = incoming.iter().flatten().filter(|one| one.allows() && has_ssh(&one.packets, host));
    let named = allowing.map(|decision| &decision.packets[Field::Arriving]);
    let named = named.filter(|on| interfaces::widened(on) == **on).flat_map(interfaces::patterns);
    let present = host.network.links().map(|(name, _)| name.to_owned()).filter(|name| name != LOOPBACK);

    let uplinks = Family::ALL.map(|family| host.network.routing.uplinks(family)).concat();
    let mut candidates = Vec::from_iter(BTreeSet::from_iter(named.chain(present)));
    // Uplinks come first, and the bridges of guests last.
    candidates.compact_sort_by_key(|name| (Bridge::of(name).is_some(), !uplinks.contains(&name.as_str())));
    candidates.truncate(CANDIDATES_MAX);

    let mut found =
        candidates.iter().filter_map(|name| Clients::find(incoming, host, interfaces::matching(name)));
    let mut clients = found.next()?;
    for other in found {
        let both = Ranges::union([&clients.on, &other.on]);
        let admits_the_same = other.from.iter().zip(&clients.from).all(|(other, own)| other.covers(own));

        if admits_the_same
            && other.ports == clients.ports
            && interfaces::patterns(&both).len() <= PATTERNS_MAX
        {
            clients.on = both;
        }
    }
    Some(clients)
}

impl Clients {
    /// Takes SSH out of the rules that admit only these clients. A rule with a comment stays, because a person has named it.
    pub(super) fn remove_rules(&self, decisions: &mut Vec<Decision>, family: Family) {
        let is_ssh =
            |range: &(u128, u128)| self.ports.iter().any(|port| *range == ((*port).into(), (*port).into()));

        for Decision { packets, .. } in
            decisions.iter_mut().filter(|one| one.verdict == Verdict::ALLOW && one.comment.is_none())
        {
            if packets[Field::Protocol] == Ranges::of([TCP])
                && self.from[family as usize].covers(&packets[Field::Source])
                && self.on.covers(&packets[Field::Arriving])
            {
                packets[Field::Port] =
                    Ranges::new(packets[Field::Port].iter().filter(|range| !is_ssh(range)));
            }
        }
        decisions.retain(|decision| !decision.packets[Field::Port].is_empty());
    }

    /// The clients that reach SSH at all of the interfaces `on`. With several open SSH ports, these are the clients that reach each of them.
    fn find(incoming: &[Vec<Decision>; 2], host: &Host, on: Ranges) -> Option<Clients> {
        let mut clients = Clients { ports: Vec::new(), on, from: Family::ALL.map(Family::addresses) };
        // Narrow the clients port by port. A port that admits none of them is left out.
        for port in &host.ssh_ports {
            let from = Family::ALL.map(|family| {
                let mut logins =
                    Packets::all(family).with_port(TCP, *port).with(Field::Arriving, clients.on.clone());
                let broadcasts =
                    host.network.links().filter(|(_, net)| net.addr().is_ipv4() && net.prefix_len() < 31);
                let broadcasts = Ranges::of(
                    broadcasts.filter_map(|(_, net)| family.number(net.broadcast())).chain([u32::MAX.into()]),
                );
                // A login goes to a unicast address.
                logins[Field::Destination] =
                    family.addresses().without(&multicast(family)).without(&broadcasts);
                admitted(&incoming[family as usize], &logins).and(&clients.from[family as usize])
            });
            if from.iter().any(|sources| !sources.is_empty()) {
                clients.ports.push(*port);
                clients.from = from;
            }
        }
        (!clients.ports.is_empty()).then_some(clients)
    }

    /// Shortens a long list of networks, and returns the values for `--ssh-from`.
    fn reduce(&mut self, findings: &mut Findings) -> Vec<String> {
        let mut texts = Vec::new();
        let mut denied = Vec::new();
        for (family, from) in Family::ALL.into_iter().zip(&mut self.from) {
            let mut nets = family.nets(from);
            let others = family.nets(&family.addresses().without(from));
            if others.len() < nets.len() {
                denied.extend(others.iter().map(net_text));
            } else if nets.len() > NETS_MAX {
                findings.note("Many networks reach SSH, so --ssh-from has only the widest ones, and rules admit the others.");
            }

            if nets.len() > NETS_MAX {
                nets.compact_sort_by_key(ipnet::IpNet::prefix_len);
                nets.truncate(WIDEST);
                *from = Ranges::new(nets.iter().filter_map(|net| family.range(net)));
            }
            texts.extend(nets.iter().map(net_text));
        }

        if let Some(first) = denied.first() {
            let names = first_names(&denied, NAMED_MAX);
            findings.note(
                Message::from(format!("SSH is open to everybody except {names}. "))
                    .then("A `deny` cannot close SSH for the networks of --ssh-from, ")
                    .then("so that option lists large parts of the internet without the denied addresses. ")
                    .then("It is simpler to block an address on all hosts: run ")
                    .mention(quoted_words(["block", first]))
                    .then(", and then `protect --ssh-from any`."),
            );
        }
        texts
    }
}

/// The sources for which all of these packets certainly pass.
fn admitted(decisions: &[Decision], packets: &Packets) -> Ranges {
    // The end of a zone denies all packets of its interface, but no login reaches it if the zone admits SSH.
    let reached = hooks::reachable(decisions.iter().filter_map(|one| one.within(packets)).collect());
    let deciding =
        reached.iter().filter(|one| one.denies() || one.packets.covers_except(Field::Source, packets));

    // The first match wins, so the decisions are applied from the last to the first.
    let mut sources = Ranges::default();
    for run in Vec::from_iter(deciding).chunk_by(|one, next| one.allows() == next.allows()).rev() {
        let named = Ranges::union(run.iter().map(|decision| &decision.packets[Field::Source]));
        sources = if run[0].allows() { Ranges::union([&sources, &named]) } else { sources.without(&named) };
    }
    sources
}

/// Takes the clients that an earlier rule admits out of each rate limit for SSH. At a failsafe port, a limit applies to all clients that it
/// names, whatever the order of the rules.
fn spare_from_limits(decisions: &mut Vec<Decision>, host: &Host) {
    for position in 0..decisions.len().saturating_sub(1) {
        let (earlier, [limited, ..]) = decisions.split_at_mut(position) else { continue };
        if matches!(limited.verdict, Verdict::Allow(Some(_))) && has_ssh(&limited.packets, host) {
            let spared = earlier
                .iter()
                .filter(|one| one.allows() && one.packets.covers_except(Field::Source, &limited.packets));
            let spared = Ranges::union(spared.map(|one| &one.packets[Field::Source]));
            limited.packets[Field::Source] = limited.packets[Field::Source].without(&spared);
        }
    }
    decisions.retain(|decision| !decision.packets[Field::Source].is_empty());
}

fn has_ssh(packets: &Packets, host: &Host) -> bool {
    packets[Field::Protocol].has(TCP) && host.ssh_ports.iter().any(|port| packets[Field::Port].has(*port))
}
