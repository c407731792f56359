//! No rule closes SSH for the clients of `--ssh-from` and `--ssh-on`. So these may name only clients that the other firewall admits.

use appliance_resources::address::{Family, Ranges};
use appliance_resources::command::ProtectSpec;
use appliance_resources::packet::TCP;
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface::PATTERNS_MAX;

use super::decision::{Decision, Verdict};
use super::host::{Findings, Host};
use crate::model::addresses::multicast;
use crate::model::interfaces;
use crate::model::packets::{Field, Packets};

/// With more networks of one IP version, only the widest become failsafe ports.
const NETS_MAX: usize = 8;
const WIDEST: usize = 2;

/// The groups of interfaces that are tried for `--ssh-on`.
const CANDIDATES_MAX: usize = 16;

/// The clients that can always log in.
struct Clients {
    ports: Vec<u16>,
    on: Ranges,
    /// For each IP version.
    from: [Ranges; 2],
}

/// Sets the options of `protect`, and takes the rules that they replace out of the incoming decisions of both IP versions.
pub(super) fn extract(
    incoming: &mut [Vec<Decision>; 2],
    host: &Host,
    protect: &mut ProtectSpec,
    findings: &mut Findings,
) {
    let named =
        incoming.iter().flatten().filter(|decision| decision.allows() && has_ssh(&decision.packets, host));
    let mut candidates = vec![Ranges::all()];
    for on in named.map(|decision| &decision.packets[Field::Arriving]) {
        if candidates.len() < CANDIDATES_MAX
            && !candidates.contains(on)
            && interfaces::widened(on) == *on
            && interfaces::patterns(on).len() <= PATTERNS_MAX
        {
            candidates.push(on.clone());
        }
    }
    incoming.iter_mut().for_each(|decisions| spare_from_limits(decisions, host));
    let Some(mut clients) = candidates.into_iter().find_map(|on| Clients::find(incoming, host, on)) else {
        findings.note("No network reaches SSH without further conditions, so SSH is no failsafe port, and only rules open it.");
        (protect.ssh_from, protect.ssh_on) =
            (Some(vec!["127.0.0.1".to_owned()]), Some(vec!["any".to_owned()]));
        return;
    };
    if clients.ports.len() < host.ssh_ports.len() {
        protect.ssh_ports.clone_from(&clients.ports);
    }
    let (is_for_all, is_everywhere) =
        (clients.from == Family::ALL.map(Family::addresses), clients.on == Ranges::all());
    if !is_for_all || !is_everywhere {
        protect.ssh_from = Some(if is_for_all { vec!["any".to_owned()] } else { clients.reduce(findings) });
        protect.ssh_on =
            Some(if is_everywhere { vec!["any".to_owned()] } else { interfaces::patterns(&clients.on) });
    }
    for (decisions, from) in incoming.iter_mut().zip(&clients.from) {
        for Decision { packets, .. } in
            decisions.iter_mut().filter(|one| one.verdict == Verdict::ALLOW && one.comment.is_none())
        {
            if packets[Field::Protocol] == Ranges::of([TCP])
                && from.covers(&packets[Field::Source])
                && clients.on.covers(&packets[Field::Arriving])
            {
                let is_ssh = |range: &(u128, u128)| {
                    clients.ports.iter().any(|port| *range == ((*port).into(), (*port).into()))
                };
                packets[Field::Port] =
                    Ranges::new(packets[Field::Port].iter().filter(|range| !is_ssh(range)));
            }
        }
        decisions.retain(|decision| !decision.packets[Field::Port].is_empty());
    }
}

impl Clients {
    fn find(incoming: &[Vec<Decision>; 2], host: &Host, on: Ranges) -> Option<Clients> {
        let mut clients = Clients { ports: Vec::new(), on, from: Family::ALL.map(Family::addresses) };
        for port in &host.ssh_ports {
            let from = Family::ALL.map(|family| {
                let mut logins =
                    Packets::all(family).with_port(TCP, *port).with(Field::Arriving, clients.on.clone());
                let broadcasts =
                    host.network.links().filter(|(_, net)| net.addr().is_ipv4() && net.prefix_len() < 31);
                let broadcasts = Ranges::of(
                    broadcasts.filter_map(|(_, net)| family.number(net.broadcast())).chain([u32::MAX.into()]),
                );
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

    /// Returns the networks for `--ssh-from`.
    fn reduce(&mut self, findings: &mut Findings) -> Vec<String> {
        let mut texts = Vec::new();
        for (family, from) in Family::ALL.into_iter().zip(&mut self.from) {
            let mut nets = family.nets(from);
            if nets.len() > NETS_MAX {
                findings.note("SSH is closed for some addresses, so --ssh-from has only the widest networks, and rules admit the others.");
                nets.sort_by_key(ipnet::IpNet::prefix_len);
                nets.truncate(WIDEST);
                *from = Ranges::new(nets.iter().filter_map(|net| family.range(net)));
            }
            texts.extend(nets.iter().map(net_text));
        }
        texts
    }
}

/// The sources for which all of these packets certainly pass.
fn admitted(decisions: &[Decision], packets: &Packets) -> Ranges {
    let deciding = decisions.iter().filter(|one| {
        one.packets.overlaps(packets) && (one.denies() || one.packets.covers_except(Field::Source, packets))
    });
    let mut sources = Ranges::default();
    for run in Vec::from_iter(deciding).chunk_by(|one, next| one.allows() == next.allows()).rev() {
        let named = Ranges::union(run.iter().map(|decision| &decision.packets[Field::Source]));
        sources = if run[0].allows() { Ranges::union([&sources, &named]) } else { sources.without(&named) };
    }
    sources
}

/// At a failsafe port, a limit also applies to the clients that an earlier rule admits. So it must not name them.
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
