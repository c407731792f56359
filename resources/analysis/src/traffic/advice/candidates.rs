//! The commands that may remove a denial, the most readable one first. Only a test tells which of them does.

use std::net::{IpAddr, SocketAddr};

use appliance_planner::block::single_net;
use appliance_planner::rule::id::RuleId;
use appliance_planner::rule_command::RuleCommand;
use appliance_planner::text::quoted_words;
use appliance_resources::blocks::LIST;
use appliance_resources::command::{CommandSpec, RuleSpec, UnblockSpec};
use appliance_resources::nat::Nat;
use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{ECHO_REQUEST, ECHO_REQUEST_V6, ICMP, ICMP_V6, Packet, SCTP, TCP, UDP};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::domain;
use appliance_resources::services::protocol_text;
use appliance_resources::{AnyResource, Kind};

use super::denial::{Denial, Obstacle};
use crate::remedy::{Remedy, RemedyKind};
use crate::tracer::{PacketAt, Tracer};
use crate::traffic::flow::{has_no_ports, service};

/// One command, for the user and for the planner.
pub(super) struct Candidate {
    pub(super) remedy: Remedy,
    pub(super) spec: CommandSpec,
}

/// What advice does about a Deny rule in YAML, which no command removes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum YamlDenial {
    /// Its author has wanted the denial.
    Respect,
    /// The connection worked until the trial, so an `allow` is offered if it comes before that rule.
    Overrule,
}

pub(super) fn against(denial: &Denial<'_>, state: &Tracer, yaml: YamlDenial) -> Vec<Candidate> {
    let allows = |stage: Stage| {
        if stage == Stage::Input && is_forwarded_for_others(state, denial.at) {
            return Vec::new();
        }
        missing_rules(state, denial.at, stage).into_iter().flatten().map(allow).collect()
    };

    match &denial.obstacle {
        Obstacle::Block(set) => Vec::from_iter(state.object(set).and_then(unblock)),
        Obstacle::Rule(policy, stage) => match state.object(policy).and_then(remove_deny) {
            Some(removal) => vec![removal],
            None if yaml == YamlDenial::Overrule => allows(*stage),
            None => Vec::new(),
        },
        Obstacle::NoRule(stage) => allows(*stage),
        Obstacle::Other => Vec::new(),
    }
}

/// Whether the packet has missed a port forward. An `allow` would then open the host's own port, and not lead to the forward's target.
fn is_forwarded_for_others(state: &Tracer, PacketAt { host, packet }: &PacketAt) -> bool {
    let nat = state.own_nat_of(host);
    let mut forwards = nat.iter().filter_map(Nat::forward);

    packet.translated_to.is_none()
        && forwards.any(|forward| forward.has_port(packet.protocol, packet.destination.port()))
}

fn unblock(block: &AnyResource) -> Option<Candidate> {
    let mut unblock = UnblockSpec::default();
    let command = if let Some(list) = block.meta().labels.get(LIST) {
        unblock.list = Some(list.clone());
        quoted_words(["unblock", "--list", list])
    } else {
        let net = net_text(&single_net(block)?);
        unblock.addresses.push(net.clone());
        quoted_words(["unblock", &net])
    };

    let spec = CommandSpec { unblock: Some(unblock), ..CommandSpec::default() };
    Some(Candidate { remedy: Remedy::new(RemedyKind::Unblock, command), spec })
}

fn remove_deny(policy: &AnyResource) -> Option<Candidate> {
    let removal = RuleId::of_policy(policy)?.to_command().removal();
    let remedy = Remedy::new(RemedyKind::RemoveDeny, removal.to_string());
    let RuleCommand::Deny(rule) = removal else { return None };

    Some(Candidate { remedy, spec: CommandSpec { deny: Some(rule), ..CommandSpec::default() } })
}

fn allow(rule: RuleSpec) -> Candidate {
    Candidate {
        remedy: Remedy::allow(rule.clone()),
        spec: CommandSpec { allow: Some(rule), ..CommandSpec::default() },
    }
}

/// The rules for exactly this client, server and port, as one stage sees them.
fn missing_rules(
    state: &Tracer,
    PacketAt { host, packet }: &PacketAt,
    stage: Stage,
) -> Option<Vec<RuleSpec>> {
    let client = packet.source.ip();
    let server = if stage == Stage::Published { packet.destination } else { packet.final_destination() };
    let port = port(packet, server)?;
    let between = |from: &str, to: &str| RuleSpec {
        ports: vec![port.clone()],
        from: Some(vec![from.to_owned()]),
        to: Some(vec![to.to_owned()]),
        ..RuleSpec::default()
    };

    match stage {
        Stage::Input | Stage::Published => {
            let own = own_name(state, host)?;
            Some(peer_names(state, client, None).iter().map(|from| between(from, &own)).collect())
        }
        Stage::Output | Stage::OutputTranslated => {
            let own = own_name(state, host)?;
            let servers = peer_names(state, server.ip(), packet.names.destination.first());
            Some(servers.iter().map(|to| RuleSpec { out: true, ..between(&own, to) }).collect())
        }
        Stage::ForwardIngress => {
            let rule = between(&client.to_string(), &server.ip().to_string());
            Some(vec![RuleSpec { forward: true, at: Some(vec![host.clone()]), ..rule }])
        }
        _ => None,
    }
}

/// How `allow` can name the other end. The name of a host does not stand for each of its addresses.
fn peer_names(state: &Tracer, address: IpAddr, dns_name: Option<&String>) -> Vec<String> {
    let host = state.only_host_with(address).filter(|host| state.is_protected(host));
    let dns_name = dns_name.map(String::as_str).filter(|name| domain::is_name(name));

    host.into_iter().chain(dns_name).map(str::to_owned).chain([address.to_string()]).collect()
}

/// How `allow` names the endpoint of a host: by the host, or else by its labels.
fn own_name(state: &Tracer, host: &str) -> Option<String> {
    let mut from_yaml = state.of_kind(Kind::HostEndpoint).filter(|object| {
        matches!(object, AnyResource::HostEndpoint(endpoint) if endpoint.spec.node == host && !endpoint.is_protected())
    });

    match (state.is_protected(host), from_yaml.next(), from_yaml.next()) {
        (true, ..) => Some(host.to_owned()),
        (false, Some(only), None) if !only.meta().labels.is_empty() => {
            let labels = only.meta().labels.iter().map(|(key, value)| format!("{key}={value}"));
            Some(Vec::from_iter(labels).join(","))
        }
        _ => None,
    }
}

/// The port as `allow` takes it.
fn port(packet: &Packet, server: SocketAddr) -> Option<String> {
    match (packet.protocol, packet.icmp.map(|icmp| icmp.r#type)) {
        (ICMP, Some(ECHO_REQUEST)) | (ICMP_V6, Some(ECHO_REQUEST_V6)) => Some("ping".to_owned()),
        (TCP | UDP | SCTP, _) if server.port() != 0 => Some(service(packet.protocol, server.port())),
        (protocol, _) if has_no_ports(protocol) => Some(protocol_text(protocol)),
        _ => None,
    }
}
