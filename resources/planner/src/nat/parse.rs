//! Reads the flags of `port-forward` and `masquerade`. Each error names the flag, and what to write instead.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use appliance_resources::address::Family;
use appliance_resources::command::NatSpec;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::nat_policy::{
    NAT_SOURCES_MAX, check_masqueraded, check_public, check_source, check_target,
};
use appliance_resources::nat::{Masquerading, Nat, NatAction, PortForward};
use appliance_resources::packet::{TCP, UDP};
use appliance_resources::{ProtocolName, parse_net};
use ipnet::IpNet;

use super::rule::{NatRule, exits};
use super::whole_address::EXAMPLE;
use crate::interfaces;
use crate::peers::Peers;
use crate::ports::Ports;

/// Upper limit for a range that is forwarded to other ports, such as 8000-8010 to 9000-9010. The kernel cannot shift a range, so each of
/// its ports gets a forward of its own.
const SHIFTED_PORTS_MAX: usize = 256;

/// Upper limit for the forwards of one command.
const FORWARDS_MAX: usize = 10_000;

const TARGET_FORMS: &str = "write an address and a port such as 10.0.0.5:80 or [fd00::5]:80, only an address to keep the port, or \
    :8080 for another port of the same host";

/// The value of `--to`.
#[derive(Clone, Default)]
struct Target {
    /// The value of `--address` for which it is the target.
    public: Option<IpAddr>,
    address: Option<IpAddr>,
    ports: Option<RangeInclusive<u16>>,
}

/// Parses `port-forward` into one rule for each port and target. `port-forward any` also gets a second rule, the masquerading with which
/// the target's own connections leave.
pub(crate) fn port_forwards(
    spec: &NatSpec,
    ports: &[Ports],
    at: &Peers,
    end: Option<Time>,
) -> Result<Vec<NatRule>, String> {
    let is_whole_address = ports.contains(&Ports::Any);
    if is_whole_address && ports.len() > 1 {
        return Err("`any` includes all ports; remove the other ports, or give them a command of their own"
            .to_owned());
    }
    if spec.out_on.is_some() && !is_whole_address {
        return Err("--out-on is only for masquerade and for `port-forward any`, because the route to the target decides where a \
                    forward leaves"
            .to_owned());
    }
    if spec.source.is_some() || spec.except.is_some() {
        return Err(
            "--source and --except are only for masquerade; to keep some clients from a forward, use `deny`"
                .to_owned(),
        );
    }
    if ports.is_empty() {
        return Err(
            "name the port of this host and its target, such as: port-forward 8080/tcp --to 10.0.0.5:80"
                .to_owned(),
        );
    }
    let sources = sources(spec)?;
    let on = arriving(spec)?;
    let exits = leaving(spec)?.unwrap_or_default();

    let mut rules = Vec::new();
    let targets = at_addresses(targets(spec)?, spec)?;
    let versions = BTreeSet::from_iter(
        targets.iter().map(|target| target.address.or(target.public).map(Family::of_address)),
    );
    for target in &targets {
        let from = clients_of(target, &sources, versions.len())?;
        for ports in ports {
            for forward in forwards(*ports, target, spec)? {
                let nat = Nat {
                    name: String::new(),
                    from: from.clone(),
                    on: on.clone(),
                    end,
                    past_docker: spec.past_docker == Some(true),
                    action: NatAction::Forward(forward),
                };
                let rule = NatRule { exits: exits.clone(), ..NatRule::new(at.clone(), nat) };

                // The removal of a forward finds both of its objects.
                let needs_leaving_half = is_whole_address && !spec.remove;
                let leaving_half =
                    needs_leaving_half.then(|| NatRule { is_leaving_half: true, ..rule.clone() });
                rules.extend([rule].into_iter().chain(leaving_half));
            }

            if rules.len() > FORWARDS_MAX {
                return Err(format!(
                    "the command needs more than {FORWARDS_MAX} forwards; keep the ports, or use several commands"
                ));
            }
        }
    }
    Ok(rules)
}

pub(crate) fn masquerade(spec: &NatSpec, at: &Peers, end: Option<Time>) -> Result<NatRule, String> {
    if !spec.ports.is_empty() || spec.to.is_some() || spec.masquerade {
        return Err(
            "masquerade has no ports and no target; to close some of its connections, use `deny --forward`"
                .to_owned(),
        );
    }

    if spec.address.is_some() {
        return Err("--address is only for port-forward; to give the clients a fixed address, use --source"
            .to_owned());
    }

    let from = sources(spec)?;
    for net in &from {
        check_masqueraded(*net).map_err(|why| {
            format!("--from {net}: {why}; allow it with `allow any --forward --from {net}`")
        })?;
    }
    let on = arriving(spec)?;
    if from.is_empty() && on.is_empty() {
        return Err("name the clients with --on INTERFACE or --from NETWORK, because otherwise everybody could use this host as a \
                    relay. For example: masquerade --on wg0 --out-on eth0"
            .to_owned());
    }

    let out_on = leaving(spec)?
        .ok_or("name the interface that leads to the internet with --out-on, for example --out-on eth0. `ip route` shows it after `default`")?;

    let sources = addresses("--source", spec.source.as_deref())?;
    for source in &sources {
        check_source(*source, &sources, &from).map_err(|why| format!("--source {source} {why}"))?;
    }

    let except = networks("--except", spec.except.as_deref())?;
    if spec.except.is_some() && except.is_empty() {
        let why =
            "with --except any, nothing would be masqueraded; `allow any --forward` forwards without NAT";
        return Err(why.to_owned());
    }

    let past_docker = spec.past_docker == Some(true);
    let action = NatAction::Masquerade(Masquerading { out_on, sources, except });
    let nat = Nat { name: String::new(), from, on, end, past_docker, action };
    Ok(NatRule::new(at.clone(), nat))
}

fn arriving(spec: &NatSpec) -> Result<Vec<String>, String> {
    Ok(interfaces::parse("--on", spec.on.as_deref(), interfaces::ANY)?.unwrap_or_default())
}

fn leaving(spec: &NatSpec) -> Result<Option<Vec<String>>, String> {
    Ok(interfaces::parse("--out-on", spec.out_on.as_deref(), interfaces::ANY)?.map(exits))
}

fn sources(spec: &NatSpec) -> Result<Vec<IpNet>, String> {
    networks("--from", spec.from.as_deref())
}

/// Empty for `any`, and without the flag.
fn networks(flag: &str, values: Option<&[String]>) -> Result<Vec<IpNet>, String> {
    let peers = Peers::parse(flag, values.unwrap_or_default())?;

    if !peers.has_only_addresses() {
        return Err(format!(
            "for NAT, {flag} takes only addresses and networks, and no hosts, labels, lists or DNS names"
        ));
    }
    if peers.nets.len() > NAT_SOURCES_MAX {
        let remedy = if flag == "--from" { ", or repeat the command for the others" } else { "" };
        return Err(format!("{flag} has more than {NAT_SOURCES_MAX} networks; use wider networks{remedy}"));
    }
    Ok(peers.nets.into_iter().collect())
}

/// The single addresses of a flag, sorted.
fn addresses(flag: &str, values: Option<&[String]>) -> Result<Vec<IpAddr>, String> {
    let mut addresses = BTreeSet::new();
    for text in values.into_iter().flatten().flat_map(|value| value.split(',')).map(str::trim) {
        let net = parse_net(text.trim_start_matches('[').trim_end_matches(']'));
        let address = net.filter(|net| net.prefix_len() == net.max_prefix_len()).ok_or_else(|| {
            format!("{flag} {text:?} is no single address; write it without a prefix length and a port, such as 203.0.113.7")
        })?;
        addresses.insert(address.addr());
    }
    Ok(Vec::from_iter(addresses))
}

/// The networks of `--from` that have the IP version of this target. It also checks that the target and `--address` fit them.
/// `version_count` is the number of IP versions among all targets of the command.
fn clients_of(target: &Target, sources: &[IpNet], version_count: usize) -> Result<Vec<IpNet>, String> {
    let Some(of_version) = target.address.or(target.public) else { return Ok(sources.to_vec()) };

    let own =
        Vec::from_iter(sources.iter().filter(|net| net.addr().is_ipv4() == of_version.is_ipv4()).copied());
    // With targets of both versions, each is checked only against its own clients, provided that it has some.
    let checked = if version_count > 1 && !own.is_empty() { &own } else { sources };
    if let Some(address) = target.address {
        check_target(address, checked).map_err(|why| format!("--to {address} {why}"))?;
    }
    if let Some(public) = target.public {
        check_public(public, target.address, checked).map_err(|why| format!("--address {public} {why}"))?;
    }
    Ok(own)
}

/// Gives each value of `--address` the target of its IP version.
fn at_addresses(targets: Vec<Target>, spec: &NatSpec) -> Result<Vec<Target>, String> {
    let publics = addresses("--address", spec.address.as_deref())?;
    if publics.is_empty() {
        return Ok(targets);
    }
    let fits = |target: &Target, public: &IpAddr| {
        target.address.is_none_or(|address| address.is_ipv4() == public.is_ipv4())
    };

    let mut pairs = Vec::new();
    for public in &publics {
        let target = targets.iter().find(|target| fits(target, public)).ok_or_else(|| {
            format!(
                "--address {public} needs a target of its IP version, because NAT cannot change the version"
            )
        })?;
        pairs.push(Target { public: Some(*public), ..target.clone() });
    }

    let unused = targets.iter().find(|target| !publics.iter().any(|public| fits(target, public)));
    match unused.and_then(|target| target.address) {
        Some(address) => {
            Err(format!("--to {address} needs an --address of its IP version, or a command of its own"))
        }
        None => Ok(pairs),
    }
}

/// At most one target for each IP version. A removal needs none.
fn targets(spec: &NatSpec) -> Result<Vec<Target>, String> {
    let Some(values) = &spec.to else {
        let missing = format!("name the target with --to; {TARGET_FORMS}");
        return if spec.remove { Ok(vec![Target::default()]) } else { Err(missing) };
    };

    let mut targets: Vec<Target> = Vec::new();
    for text in values.iter().flat_map(|value| value.split(',')).map(str::trim) {
        let target = target(text).ok_or_else(|| format!("--to {text:?} is no target; {TARGET_FORMS}"))?;
        let has_other_version = |other: &Target| match (target.address, other.address) {
            (Some(own), Some(other)) => own.is_ipv4() != other.is_ipv4(),
            _ => false,
        };
        if !targets.iter().all(has_other_version) {
            return Err(
                "--to takes one target for each IP version, because a forward does not balance the load"
                    .to_owned(),
            );
        }
        targets.push(target);
    }
    Ok(targets)
}

fn target(text: &str) -> Option<Target> {
    if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Some(Target { address: Some(address), ..Target::default() });
    }

    let (address, ports) = text.rsplit_once(':').unwrap_or(("", text));
    let address = match address.strip_prefix('[') {
        Some(bracketed) => Some(IpAddr::V6(bracketed.strip_suffix(']')?.parse().ok()?)),
        None if address.is_empty() => None,
        None => Some(IpAddr::V4(address.parse().ok()?)),
    };

    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let ports = first.parse().ok()?..=last.parse().ok()?;
    (*ports.start() > 0 && !ports.is_empty()).then_some(Target { public: None, address, ports: Some(ports) })
}

fn whole_address(target: &Target, spec: &NatSpec) -> Result<PortForward, String> {
    if target.ports.is_some() {
        return Err(format!(
            "`any` keeps each port, so --to takes only the address of another machine: {EXAMPLE}"
        ));
    }
    if target.public.is_none() && !spec.remove {
        return Err(format!(
            "`any` would take all ports of all addresses from the host; name a second address of the host with --address: {EXAMPLE}"
        ));
    }
    if let Some(public) = target.public.filter(|public| target.address == Some(*public)) {
        return Err(format!(
            "--address and --to are both {public}; --to takes the address that the machine itself has"
        ));
    }
    Ok(PortForward::whole_address(target.public, target.address, spec.masquerade))
}

/// The forwards of one port or range to one target. Only a shifted range needs more than one.
fn forwards(ports: Ports, target: &Target, spec: &NatSpec) -> Result<Vec<PortForward>, String> {
    let (own, protocols) = match ports {
        Ports::Any => return Ok(vec![whole_address(target, spec)?]),
        Ports::Range { first, last, protocol: None } => (first..=last, vec![TCP, UDP]),
        Ports::Range { first, last, protocol: Some(name @ (ProtocolName::Tcp | ProtocolName::Udp)) } => {
            (first..=last, vec![name.number()])
        }
        _ => {
            return Err(format!(
                "{ports} cannot be forwarded alone; name ports of TCP or UDP, such as 8080/tcp or 2456-2457/udp, or give the machine \
                 all protocols of a second address: {EXAMPLE}"
            ));
        }
    };
    if spec.masquerade && target.address.is_none() && !spec.remove {
        return Err("--masquerade is only for a target on another machine".to_owned());
    }
    if spec.past_docker == Some(true) && target.address.is_none() && !spec.remove {
        return Err("--past-docker is only for a target on another machine".to_owned());
    }

    let forward = |ports: RangeInclusive<u16>, port: Option<u16>| PortForward {
        public: target.public,
        protocols: protocols.clone(),
        ports,
        address: target.address,
        port,
        masquerades: spec.masquerade,
    };
    match &target.ports {
        Some(same) if *same == own && target.address.is_none() => {
            Err(format!("--to names the same port of the same host; to open it, write: allow {ports}"))
        }
        Some(same) if *same == own => Ok(vec![forward(own, None)]),
        None => Ok(vec![forward(own, None)]),
        Some(single) if single.len() == 1 => Ok(vec![forward(own, Some(*single.start()))]),
        Some(other) if other.len() != own.len() => Err(format!(
            "--to has {} ports, and {ports} has {}; give --to one port, or as many",
            other.len(),
            own.len()
        )),
        Some(_) if own.len() > SHIFTED_PORTS_MAX => Err(format!(
            "a range that moves to other ports can have at most {SHIFTED_PORTS_MAX} ports; keep the ports, or divide it"
        )),
        Some(other) => Ok(own.zip(other.clone()).map(|(port, to)| forward(port..=port, Some(to))).collect()),
    }
}
