//! Gives flows the names of their hosts, sets and services, the cause of their verdict, and the command that would admit them.
//! A trace gets the last two from here too.

use std::net::IpAddr;
use std::sync::Arc;

use appliance_planner::as_command;
use appliance_planner::block::single_net;
use appliance_planner::rule::id::RuleId;
use appliance_planner::text::quoted_words;
use appliance_resources::blocks::{LIST, applies_to};
use appliance_resources::command::RuleSpec;
use appliance_resources::expiry::Time;
use appliance_resources::host::sites::SITES;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::{
    CLIENT_PORT, ECHO_REQUEST, ECHO_REQUEST_V6, ICMP, ICMP_V6, Message, Path, SCTP, TCP, UDP,
};
use appliance_resources::protection::{self, SSH_PORT, Ssh};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::domain;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::services::{protocol_name, protocol_text, service_at};
use appliance_resources::{AnyResource, Kind, ResourceKey};

use super::flow::{Decision, Description, Direction, Flow, Key, Outcome, has_no_ports};
use crate::evaluator::AddressSet;
use crate::remedy::{Remedy, RemedyKind};
use crate::tracer::{Half, Step, Tracer};
use crate::words::{self, Cause};

/// The objects that have addresses.
pub struct Names<'a> {
    tracer: &'a Tracer,
    /// The endpoints, and then the sets.
    pub(super) owners: Vec<(&'a AnyResource, &'a Arc<AddressSet>)>,
}

impl<'a> Names<'a> {
    /// The names in the current policy.
    pub fn new(tracer: &'a Tracer) -> Names<'a> {
        let (objects, kinds) = (
            tracer.objects(),
            [Kind::HostEndpoint, Kind::WorkloadEndpoint, Kind::GlobalNetworkSet, Kind::NetworkSet],
        );
        let all = kinds.into_iter().flat_map(|kind| objects.of_kind(kind));
        Names {
            tracer,
            owners: all.filter_map(|(key, object)| Some((object, objects.addresses(key)?))).collect(),
        }
    }

    /// Whether the other end of a flow is a host of the cluster.
    pub fn is_between_hosts(&self, flow: &Flow) -> bool {
        let other =
            if flow.direction == Direction::Outgoing { flow.key.destination } else { flow.key.source };
        self.host(other).is_some()
    }

    /// The only host with this address. Many have the same one for their containers.
    pub(super) fn host(&self, address: IpAddr) -> Option<&'a str> {
        let mut hosts = self.tracer.hosts_with(address);
        hosts.next().filter(|_| hosts.next().is_none())
    }

    /// Whether a block, or a ban that the policy includes, has this address.
    pub(super) fn is_blocked(&self, address: IpAddr) -> bool {
        self.owner(address, true).is_some()
    }

    fn has_blocked_source(&self, flow: &Flow) -> bool {
        self.owners.iter().any(|(object, addresses)| {
            object.block().is_some()
                && applies_to(object.meta(), &flow.host)
                && addresses.contains(flow.key.source)
        })
    }

    /// Replaces the description of a flow.
    pub fn describe(&self, flow: &mut Flow, now: Time) {
        // A restricted host can send any text.
        flow.domain.take_if(|name| !domain::is_name(name));
        // The host has evaluated the flow without the blocks.
        if flow.allowed_now && flow.direction != Direction::Outgoing && self.has_blocked_source(flow) {
            flow.allowed_now = false;
        }

        let is_blocked = flow.decision.is(Check::Blocked);
        let own = |direction| (flow.direction == direction).then(|| flow.host.clone());
        let time = |seconds_ago: u32| Time(now.0.saturating_sub(seconds_ago.into())).to_string();
        let policy = self.deciding_policy(flow);
        let title = policy.and_then(words::title);
        let cause = Cause { command: title.as_deref(), is_ssh: self.is_ssh(flow), ..flow.decision.cause() };
        let advice = self.remedy(flow);

        flow.description = Description {
            client: own(Direction::Outgoing).or_else(|| Some(self.peer(flow.key.source, is_blocked))),
            command: policy.and_then(as_command::of_policy),
            destination_name: own(Direction::Incoming).or_else(|| self.name_of_server(flow)),
            first: Some(time(flow.first_seconds_ago)),
            last: Some(time(flow.last_seconds_ago)),
            remedy: advice.as_ref().map(Remedy::released_text),
            server: Some(self.server(flow)),
            service: protocol_name(flow.key.protocol).or(service_at(&flow.key.service())).map(str::to_owned),
            source_name: own(Direction::Outgoing).or_else(|| self.name(flow.key.source, is_blocked)),
            why: Some(cause.text()),
            advice,
        };
    }

    /// Adds to one part of a trace why it has its verdict, and the command that would admit a denied packet.
    pub fn explain(&self, half: &mut Half) {
        let Some(flow) = flow_of(half) else { return };
        let command = deciding_step(half).and_then(|step| step.title.as_deref());

        half.why = Some(Cause { command, is_ssh: self.is_ssh(&flow), ..flow.decision.cause() }.text());
        half.advice = if half.reply { None } else { self.remedy(&flow) };
        half.remedy = half.advice.as_ref().map(Remedy::released_text);
    }

    fn is_ssh(&self, flow: &Flow) -> bool {
        let ports = match self.tracer.objects().get(&protection::configuration_key(&flow.host)) {
            Some(AnyResource::FelixConfiguration(own)) => Ssh::of(own).ports,
            _ => [SSH_PORT].into(),
        };
        flow.direction == Direction::Incoming && flow.key.protocol == TCP && ports.contains(&flow.key.port)
    }

    /// One end of a flow for a person: a host by its name, and any other machine by its address and its list.
    fn peer(&self, address: IpAddr, is_blocked: bool) -> String {
        if let Some(host) = self.host(address) {
            return host.to_owned();
        }

        let Some(owner) = self.owner(address, is_blocked).map(AnyResource::meta) else {
            return address.to_string();
        };
        match owner.labels.get(LIST) {
            Some(list) => format!("{address} ({list})"),
            None if is_blocked || owner.labels.contains_key(SITES) => address.to_string(),
            None => format!("{address} ({})", owner.name),
        }
    }

    fn server(&self, flow: &Flow) -> String {
        let address = flow.key.destination;
        match &flow.domain {
            _ if flow.is_broadcast => address.to_string(),
            _ if flow.direction == Direction::Incoming => flow.host.clone(),
            Some(domain) if self.host(address).is_none() => domain.clone(),
            _ => self.peer(address, false),
        }
    }

    fn deciding_policy(&self, flow: &Flow) -> Option<&'a AnyResource> {
        let name = &flow.decision.policy.as_ref()?.name;
        self.tracer.objects().get(&ResourceKey::global(Kind::GlobalNetworkPolicy, name))
    }

    fn name_of_server(&self, flow: &Flow) -> Option<String> {
        let server = flow.key.destination;
        if flow.domain.is_some() && self.host(server).is_none() {
            flow.domain.clone()
        } else {
            self.name(server, false)
        }
    }

    fn name(&self, address: IpAddr, is_blocked: bool) -> Option<String> {
        self.host(address).map(str::to_owned).or_else(|| {
            let metadata = self.owner(address, is_blocked)?.meta();
            Some(metadata.labels.get(LIST).unwrap_or(&metadata.name).clone())
        })
    }

    fn owner(&self, address: IpAddr, is_block: bool) -> Option<&'a AnyResource> {
        let mut others = self.owners.iter().filter(|(object, _)| {
            object.kind() != Kind::HostEndpoint && object.block().is_some() == is_block
        });
        others.find(|(_, addresses)| addresses.contains(address)).map(|(object, _)| *object)
    }

    /// The command that admits a denied flow.
    pub(super) fn remedy(&self, flow: &Flow) -> Option<Remedy> {
        let decision = &flow.decision;
        if decision.verdict == Outcome::Allow || flow.allowed_now {
            return None;
        }

        if decision.is(Check::Blocked) {
            let block = self.owner(flow.key.source, true)?;
            let command = match block.meta().labels.get(LIST) {
                Some(list) => quoted_words(["unblock", "--list", list]),
                None => quoted_words(["unblock", &net_text(&single_net(block)?)]),
            };
            return Some(Remedy::new(RemedyKind::Unblock, command));
        }
        if decision.policy.is_some() && decision.check.is_none() {
            let deny = RuleId::of_policy(self.deciding_policy(flow)?)?;
            return Some(Remedy::new(RemedyKind::RemoveDeny, deny.to_command().removal().to_string()));
        }
        self.missing_rule(flow).map(Remedy::allow)
    }

    /// The `allow` for a flow that is denied only because no rule matches it.
    fn missing_rule(&self, flow: &Flow) -> Option<RuleSpec> {
        let decision = &flow.decision;
        if decision.is(Check::ProtectedHost) {
            let key = self.after_nat(flow).unwrap_or(flow.key);
            let rule = rule_between(&key, key.source.to_string(), key.destination.to_string())?;
            return Some(RuleSpec { forward: true, at: Some(vec![flow.host.clone()]), ..rule });
        }

        let is_at_the_end = decision.is(Check::End)
            || (decision.is(Check::EndOfTier) && decision.tier.as_deref() == Some("default"));
        if !is_at_the_end {
            return None;
        }

        let own = self.own_hosts(&flow.host)?;
        let other = |address: IpAddr| match self.host(address).filter(|host| self.is_protected(host)) {
            Some(host) => host.to_owned(),
            None => flow
                .domain
                .clone()
                .filter(|name| domain::is_name(name))
                .unwrap_or_else(|| address.to_string()),
        };
        match flow.direction {
            Direction::Incoming => rule_between(&flow.key, other(flow.key.source), own),
            Direction::Outgoing => {
                Some(RuleSpec { out: true, ..rule_between(&flow.key, own, other(flow.key.destination))? })
            }
            Direction::Forwarded => None,
        }
    }

    /// The flow as rules for forwarded packets see it, if the host translates it. A denied one was recorded in that form.
    fn after_nat(&self, flow: &Flow) -> Option<Key> {
        if flow.decision.verdict == Outcome::Deny {
            return None;
        }
        let Key { source, destination, protocol, port } = flow.key;
        let network = self.tracer.network(&flow.host)?;
        let interface = *network.arriving(source, destination).first()?;
        let message = Message { protocol, source_port: CLIENT_PORT, port, icmp: None };
        let to = network.receive(interface, message, source, destination).packets.first()?.translated_to?;
        Some(Key { destination: to.ip(), port: to.port(), ..flow.key })
    }

    fn is_protected(&self, host: &str) -> bool {
        self.tracer.objects().get(&protection::endpoint_key(host)).is_some()
    }

    /// How `allow` names the endpoint of a host: by the host, or else by its labels.
    fn own_hosts(&self, host: &str) -> Option<String> {
        let mut endpoints = self.owners.iter().filter_map(|(object, _)| match object {
            AnyResource::HostEndpoint(endpoint) if endpoint.spec.node == host && !endpoint.is_protected() => {
                Some(endpoint)
            }
            _ => None,
        });
        match (self.is_protected(host), endpoints.next(), endpoints.next()) {
            (true, None, _) => Some(host.to_owned()),
            (false, Some(only), None) if !only.metadata.labels.is_empty() => Some(
                only.metadata
                    .labels
                    .iter()
                    .map(|(key, value)| format!("{key}={value}"))
                    .collect::<Vec<_>>()
                    .join(","),
            ),
            _ => None,
        }
    }
}

/// After the rule that admits a published port, a packet can still meet rules for forwarding that do not match it.
fn deciding_step(half: &Half) -> Option<&Step> {
    half.steps.iter().rfind(|step| step.action.is_some()).or(half.steps.last())
}

/// The packet of a trace as the flow that its host would record.
fn flow_of(half: &Half) -> Option<Flow> {
    let packet = half.packet.as_ref()?;
    let step = deciding_step(half)?.clone();

    let verdict = if half.verdict == Verdict::Allow { Outcome::Allow } else { Outcome::Deny };
    let decision = match &step.policy {
        Some(set) if set.kind == Kind::GlobalNetworkSet.name() => Decision::by(verdict, Check::Blocked),
        _ => Decision { verdict, tier: step.tier, policy: step.policy, rule: step.rule, check: step.check },
    };

    // The rules of the host itself decide about a published port, and they see the destination before NAT.
    let is_published = packet.translated_to.is_some() && !decision.is(Check::ProtectedHost);
    let (direction, server) = match packet.path {
        Path::Out { .. } => (Direction::Outgoing, packet.destination),
        Path::Through { .. } if !is_published => (Direction::Forwarded, packet.final_destination()),
        Path::In { .. } | Path::Through { .. } | Path::Loopback => (Direction::Incoming, packet.destination),
    };
    let port = packet.icmp.map_or(server.port(), |icmp| icmp.r#type.into());
    let key = Key { source: packet.source.ip(), destination: server.ip(), protocol: packet.protocol, port };

    let domain = packet.names.destination.first().filter(|_| direction == Direction::Outgoing).cloned();
    Some(Flow { host: half.node.clone(), domain, ..Flow::new(direction, key, decision) })
}

fn rule_between(key: &Key, from: String, to: String) -> Option<RuleSpec> {
    Some(RuleSpec {
        ports: vec![port(key)?],
        from: Some(vec![from]),
        to: Some(vec![to]),
        ..RuleSpec::default()
    })
}

/// The port as `allow` takes it.
fn port(key: &Key) -> Option<String> {
    match (key.protocol, u8::try_from(key.port)) {
        (ICMP, Ok(ECHO_REQUEST)) | (ICMP_V6, Ok(ECHO_REQUEST_V6)) => Some("ping".to_owned()),
        (TCP | UDP | SCTP, _) if key.port != 0 => Some(key.service()),
        (protocol, _) if has_no_ports(protocol) => Some(protocol_text(protocol)),
        _ => None,
    }
}
