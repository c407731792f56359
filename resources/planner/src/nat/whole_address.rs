//! `port-forward any` gives a *whole address* of the host, with all ports and protocols, to another machine. Here, `public` is that
//! address, and `target` the machine's own.
//!
//! This file refuses an address whose loss would cut off SSH or the cluster. It also chooses the *exits*: the interfaces at which the
//! machine's own connections leave with the public address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::nat::{Nat, NatAction, PortForward};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::protection::Ssh;
use appliance_resources::rule::interface;
use appliance_resources::{Message, is_visible_to_others, parse_net};

use super::rule::NatRule;
use crate::facts::Facts;
use crate::fleet::Host;
use crate::source::{PlanError, Source};
use crate::text::command;

/// The command for a message that does not know the addresses.
pub(super) const EXAMPLE: &str = "port-forward any --address PUBLIC --to MACHINE";

/// Refuses an address that the user, the cluster or the host itself needs.
pub(super) fn refuse_lock_out(
    (public, target): (IpAddr, IpAddr),
    hosts: &[&Host],
    source: &dyn Source,
    facts: &Facts,
) -> Result<(), PlanError> {
    let refuse = |why: String, remedy: &str| {
        let message = format!("{why}. {remedy}");
        Err(PlanError::Unsafe(message.into()))
    };
    let network_of = |host: &str| facts.network_of(host, source);
    let single_ports = "Name a second address of the host, or forward single ports";

    for host in hosts {
        let Some(network) = network_of(&host.name)? else { continue };
        if network.is_own(target) {
            let why =
                format!("--to {target} is an address of {} itself; `any` needs another machine", host.name);
            return Err(why.into());
        }
        if network.is_group(public) {
            return Err(format!(
                "--address {public} is a broadcast address of {}; name a single one",
                host.name
            )
            .into());
        }

        match interface_with_main_address(&network, public, facts) {
            Some(home) if is_uplink(&network, home, Family::of_address(public)) => {
                return refuse(format!("{public} is the main address of {}", host.name), single_ports);
            }
            Some(home) if has_ssh_clients(&network, home, &host.ssh) => {
                return refuse(
                    format!("the SSH clients of {} use {public}, on {home}", host.name),
                    single_ports,
                );
            }
            _ => {}
        }
    }

    for (member, _) in facts.used_addresses.advertised.iter().filter(|(_, all)| all.contains(&public)) {
        // The machine can be a member that advertises its public address.
        let is_the_machine = network_of(member)?.is_some_and(|network| network.is_own(target));
        if !is_the_machine {
            return refuse(
                format!("the cluster reaches {member} at {public}"),
                "Name another address, or give that node another --advertise-address",
            );
        }
    }

    if facts.used_addresses.sessions.contains(&public) {
        return refuse(
            format!("your SSH session uses {public}"),
            "Log in at another address of the host, and repeat the command",
        );
    }
    Ok(())
}

/// The interface whose main address is `public`. `None` if it is only a further address.
///
/// For IPv4, the main address is the first one. For IPv6, it is the oldest, which the kernel lists last. But a further address may have
/// been set before autoconfiguration, so the oldest does not count if the host advertises another one of that interface.
fn interface_with_main_address<'a>(
    network: &'a HostNetwork,
    public: IpAddr,
    facts: &Facts,
) -> Option<&'a str> {
    let family = Family::of_address(public);
    let home = network.interface_with(public)?;

    let nets = network.links().filter(|(name, net)| *name == home && Family::of(net) == family);
    let addresses = Vec::from_iter(nets.map(|(_, net)| net.addr()).filter(is_visible_to_others));
    let mut advertised = facts.used_addresses.advertised.values().flatten();
    let has_other_main = advertised.any(|address| *address != public && addresses.contains(address));

    let is_first = match family {
        Family::V4 => addresses.first() == Some(&public),
        Family::V6 => addresses.last() == Some(&public) && !has_other_main,
    };
    is_first.then_some(home)
}

/// Whether users come through this interface: it has a default route. On a host without a default route, they can come through any real
/// link.
fn is_uplink(network: &HostNetwork, name: &str, family: Family) -> bool {
    let uplinks = network.routing.uplinks(family);

    uplinks.contains(&name) || (uplinks.is_empty() && !is_virtual(network, name))
}

/// Whether `--ssh-on` or `--ssh-from` says that the operators arrive at this interface.
fn has_ssh_clients(network: &HostNetwork, name: &str, ssh: &Ssh) -> bool {
    let mut clients = ssh.from.iter().filter_map(|net| parse_net(net));

    (!ssh.on.is_empty() && interface::admits(&ssh.on, Some(name)))
        || clients.any(|net| network.interface_to(net.addr()) == Some(name))
}

/// The interfaces with a default route. Without such a route, this is the only link that does not lead to the machine.
fn uplinks(network: &HostNetwork, target: IpAddr) -> Vec<&str> {
    let family = Family::of_address(target);
    let with_route = network.routing.uplinks(family);
    if !with_route.is_empty() {
        return with_route;
    }

    let links = network.links().filter(|(name, net)| Family::of(net) == family && !is_virtual(network, name));
    let mut others = BTreeSet::from_iter(links.map(|(name, _)| name));
    if others.len() > 1 {
        others.retain(|name| Some(*name) != network.interface_to(target));
    }

    if others.len() == 1 { Vec::from_iter(others) } else { Vec::new() }
}

/// Whether an interface only holds addresses, and leads nowhere.
fn is_virtual(network: &HostNetwork, name: &str) -> bool {
    name == LOOPBACK || network.interfaces.get(name).is_some_and(|interface| interface.kind == "dummy")
}

/// The interfaces at which the machine of a rule leaves with its address. The rule allows these connections, so it must not include
/// the other networks behind the host.
pub(super) fn exits(
    rule: &NatRule,
    hosts: &[&Host],
    source: &dyn Source,
    facts: &Facts,
) -> Result<Vec<String>, PlanError> {
    let Some((public, target)) = rule.whole_address() else { return Ok(Vec::new()) };

    // The uplink of one host can have the name of an inner interface of another, so all hosts must agree.
    let mut choices = BTreeSet::new();
    for host in hosts {
        let network = facts.network_of(&host.name, source)?;
        let names = network.iter().flat_map(|network| exits_of_host(network, public, target));
        choices.insert(BTreeSet::from_iter(names.map(str::to_owned)));
    }
    let hosts_agree = choices.len() == 1;
    if hosts_agree
        && let Some(names) = choices.pop_first()
        && !names.is_empty()
    {
        return Ok(Vec::from_iter(names));
    }

    // A repeated command must work while the host has lost its routes.
    match source.get(&rule.key())?.as_ref().and_then(NatRule::of) {
        Some(stored) => Ok(stored.exits),
        None => Err(format!(
            "it is not known at which interface {target} leaves with the address {public}; name the one that leads to the internet \
             with --out-on, for example --out-on eth0"
        )
        .into()),
    }
}

fn exits_of_host(network: &HostNetwork, public: IpAddr, target: IpAddr) -> Vec<&str> {
    // An address that the host does not have now belongs to the link whose network includes it.
    let home = network.interface_with(public).or_else(|| network.link_with(public));
    let Some(home) = home.filter(|name| !is_virtual(network, name)) else { return uplinks(network, target) };

    // A floating address is often on a macvlan, while the routes use the card below it.
    let macvlan = network.interfaces.get(home).filter(|interface| interface.kind == "macvlan");
    let card = macvlan.and_then(|interface| interface.on_top_of.as_deref());

    [home].into_iter().chain(card).collect()
}

/// The advice to use `port-forward any`, for a forward that was refused because its ports include one of SSH or of the cluster. `None` if a
/// whole address would not help.
pub(super) fn instead_of(
    rule: &NatRule,
    hosts: &[&Host],
    source: &dyn Source,
    facts: &Facts,
) -> Option<Message> {
    let forward = rule.nat.forward()?;
    let target = forward.address.filter(|_| forward.port.is_none())?;
    let start = ". To give the machine all ports and protocols of a second address: ";

    let Some(public) = forward.public else { return Some(format!("{start}{EXAMPLE}").into()) };
    let action =
        NatAction::Forward(PortForward::whole_address(Some(public), Some(target), forward.masquerades));
    let whole = NatRule::new(rule.at.clone(), Nat { action, ..rule.nat.clone() });

    let works = rule.nat.end.is_none()
        && refuse_lock_out((public, target), hosts, source, facts).is_ok()
        && exits(&whole, hosts, source, facts).is_ok();
    Some(match works {
        true => Message::from(start).then(command(whole.to_command().to_words())),
        false => format!("{start}{EXAMPLE}").into(),
    })
}
