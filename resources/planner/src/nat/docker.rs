//! The iptables commands that let the connections of NAT pass Docker's policy for forwarded packets.
//!
//! Each command appends a rule for one path to FORWARD, where it overrules only that policy. In DOCKER-USER, the same rule would also
//! overrule the restrictions of the administrator and the isolation of Docker's networks.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use appliance_resources::Message;
use appliance_resources::address::Family;
use appliance_resources::nat::{Nat, NatAction, PortForward};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::TCP;
use appliance_resources::protection::Bridge;
use appliance_resources::rule::interface;

use crate::text::quoted;

/// Upper limit for the commands in one warning. A rule of iptables has only one interface on each side, so their numbers multiply.
const COMMANDS_MAX: usize = 64;

/// The names that Docker gives to its bridges.
const BRIDGES: [&str; 2] = ["docker*", "br-*"];

/// The packets after the first one of a connection, and the ICMP errors about it.
const KNOWN: &str = "-m conntrack --ctstate RELATED,ESTABLISHED";

/// The warning for a host with Docker's policy. `None` if the rules forward nothing.
pub(super) fn advice<'a>(
    rules: impl Iterator<Item = &'a Nat>,
    host: &str,
    network: &HostNetwork,
) -> Option<Message> {
    let commands = Vec::from_iter(rules.flat_map(|nat| commands(nat, network)).take(COMMANDS_MAX + 1));
    let problem = format!("Docker on {host} drops the forwarded packets that are not for its containers");

    match commands.len() {
        0 => None,
        1..=COMMANDS_MAX => {
            let advice = format!(
                "{problem}. These commands let only the connections of this rule pass; when the rule ends, repeat them with -D \
                 instead of -A. Run there, also after each boot: "
            );
            Some(Message::from(advice).shell(commands.join("; ")))
        }
        _ => {
            let advice = format!(
                "{problem}. To get the commands that let these connections pass, name fewer ports and interfaces at a time"
            );
            Some(advice.into())
        }
    }
}

fn commands(nat: &Nat, network: &HostNetwork) -> Vec<String> {
    let uses_ipv6 = network.forwards_ipv6 || network.lacks_ipv6_forwarding(nat);

    let mut commands = Vec::new();
    for family in Family::ALL {
        if !nat.needs_forwarding(family) || (family == Family::V6 && !uses_ipv6) {
            continue;
        }

        let paths = match &nat.action {
            NatAction::Masquerade(out_on) => masqueraded(nat, family, &without_containers(out_on, network)),
            NatAction::Forward(forward) => {
                forward.address.map(|target| forwarded(nat, forward, target)).unwrap_or_default()
            }
        };
        let program = family.select("iptables", "ip6tables");
        commands.extend(paths.iter().map(|path| format!("{program} -A FORWARD {path} -j ACCEPT")));
    }
    commands
}

/// The state leaves out invalid packets. NAT ignores them, so they would leave with their private source.
fn masqueraded(nat: &Nat, family: Family, out_on: &[String]) -> Vec<String> {
    let mut paths = Vec::new();
    for uplink in out_on.iter().map(|pattern| interface_text(pattern)) {
        for client in clients(nat, family, "-i", "-s") {
            paths.push(format!("{client}-o {uplink} {KNOWN},NEW"));
        }
        for client in clients(nat, family, "-o", "-d") {
            paths.push(format!("-i {uplink} {client}{KNOWN}"));
        }
    }
    paths
}

/// The state DNAT keeps the target closed for a neighbour that connects to the target's own address.
fn forwarded(nat: &Nat, forward: &PortForward, target: IpAddr) -> Vec<String> {
    let ports = ports_text(&forward.ports);

    let mut paths = Vec::new();
    for protocol in forward.protocols.iter().map(|number| if *number == TCP { "tcp" } else { "udp" }) {
        for client in clients(nat, Family::of_address(target), "-i", "-s") {
            paths.push(format!(
                "{client}-d {target} -p {protocol} -m conntrack --ctstate DNAT --ctorigdstport {ports}"
            ));
        }
    }
    paths.push(format!("{KNOWN} --ctreplsrc {target} --ctorigdstport {ports}"));
    paths
}

/// The options that select the clients, once for each of their interfaces. Each option ends with a blank.
fn clients(nat: &Nat, family: Family, interface_flag: &str, address_flag: &str) -> Vec<String> {
    let nets = nat.clients(family);
    let addresses = if nets.iter().any(|net| net.prefix_len() == 0) {
        String::new()
    } else {
        format!("{address_flag} {} ", Vec::from_iter(nets.iter().map(ToString::to_string)).join(","))
    };

    if nat.on.is_empty() {
        return vec![addresses];
    }
    nat.on.iter().map(|pattern| format!("{interface_flag} {} {addresses}", interface_text(pattern))).collect()
}

/// Replaces a prefix such as `br*` by the present interfaces that do not lead to containers. Before Docker 28, only the policy closes
/// the ports that a container does not publish.
fn without_containers(patterns: &[String], network: &HostNetwork) -> Vec<String> {
    let bridges = BRIDGES.map(str::to_owned);
    let uplinks = Family::ALL.map(|family| network.routing.uplinks(family)).concat();
    let may_have_containers = |name: &str| {
        let looks_like_docker = BRIDGES.iter().any(|pattern| interface::matches(pattern, name));
        Bridge::of(name) == Some(Bridge::Containers) || (looks_like_docker && !uplinks.contains(&name))
    };

    let mut narrowed = Vec::new();
    for pattern in patterns {
        if pattern.ends_with('*') && interface::overlap(std::slice::from_ref(pattern), &bridges) {
            let matching = network.interfaces.keys().filter(|name| interface::matches(pattern, name));
            narrowed.extend(matching.filter(|name| !may_have_containers(name)).cloned());
        } else {
            narrowed.push(pattern.clone());
        }
    }
    narrowed
}

fn interface_text(pattern: &str) -> String {
    quoted(&pattern.replace('*', "+"))
}

fn ports_text(ports: &RangeInclusive<u16>) -> String {
    if ports.len() == 1 { ports.start().to_string() } else { format!("{}:{}", ports.start(), ports.end()) }
}
