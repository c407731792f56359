//! Compares a new `allow` or `deny` with the networks of its hosts. If the rule misses the packets that its author probably means, a
//! warning suggests the command that matches them. For example, `--on eth0` matches nothing if eth0 is a port of `br0`.
//!
//! `translated` has the checks for ports that a host publishes by NAT, and `bridged` those for the packets within a bridge.

mod bridged;
mod translated;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::address::Family;
use appliance_resources::command::WarningReason;
use appliance_resources::host::other_firewalls::LEGACY_FILTER;
use appliance_resources::network::{
    CLOSE_FORWARDING_FIRST, HostNetwork, NoPackets, StableNames, is_pod_interface,
};
use appliance_resources::packet::LOOPBACK;
use appliance_resources::protection::{BRIDGE_SERVICES, Scope};
use appliance_resources::rule::cidr::net_text;
use appliance_resources::rule::interface;
use appliance_resources::{Action, Kind, Message, PolicyType};
use ipnet::IpNet;

use super::id::{Ends, Forward, RuleId};
use crate::facts::OwnHost;
use crate::fleet::Fleet;
use crate::forward_policies;
use crate::peers::Peers;
use crate::plan::ObjectPlan;
use crate::ports::Ports;
use crate::source::{PlanError, in_force};
use crate::text::{NAMED_MAX, command, first_names};

/// Upper limit for the addresses of a command that are compared with each host, and for its ports.
const COMPARED_MAX: usize = 64;

/// The rules of one command, and the hosts that enforce them.
pub(super) struct NetworkCheck<'a> {
    ids: &'a [RuleId],
    ends: &'a Ends,
    /// The flags for the options of the command, which each suggested command repeats.
    options: Vec<String>,
    hosts: Vec<Host<'a>>,
    /// Whether each of the hosts has described its network.
    knows_all: bool,
    /// Whether the rules deny forwarded connections, and the cluster has NAT. A host forwards for NAT without `ip_forward`.
    may_limit_nat: bool,
}

struct Host<'a> {
    name: &'a str,
    network: Cow<'a, HostNetwork>,
    /// What the protection of the host covers, such as the bridges of its guests.
    scope: Option<Scope>,
    /// The protocols and ports on which the host listens. Empty if they are not known.
    listening: BTreeSet<(u8, u16)>,
}

impl<'a> NetworkCheck<'a> {
    pub(super) fn new(
        fleet: &'a Fleet<'a>,
        own: Option<&'a OwnHost>,
        ids: &'a [RuleId],
        ends: &'a Ends,
        options: Vec<String>,
    ) -> Result<NetworkCheck<'a>, PlanError> {
        let selector = ends.parsed_selector()?;
        let denies_forwarded = ids.iter().any(|id| id.forward.is_some() && id.action != Action::Allow);
        let may_limit_nat = denies_forwarded && !in_force(fleet.source, Kind::NatPolicy, "")?.is_empty();

        let mut check =
            NetworkCheck { ids, ends, options, hosts: Vec::new(), knows_all: true, may_limit_nat };
        for host in fleet.hosts.iter().filter(|host| selector.matches(host.labels())) {
            let (network, listening) = if let Some(own) = own.filter(|own| own.name == host.name) {
                (Cow::Borrowed(&own.network), own.listening.clone())
            } else if let Some(stored) = fleet.source.network(&host.name)? {
                (Cow::Owned(stored), BTreeSet::new())
            } else {
                check.knows_all = false;
                continue;
            };
            let scope = host.scope.clone();
            check.hosts.push(Host { name: &host.name, network, scope, listening });
        }
        Ok(check)
    }

    /// Adds the warnings that need only the networks of the hosts.
    pub(super) fn run(&self, plan: &mut ObjectPlan) {
        let Some(id) = self.ids.first() else { return };
        if id.action == Action::Allow {
            self.other_firewalls(plan);
        }

        let learns_from_dns = id.direction == PolicyType::Egress && !self.ends.other.domains.is_empty();
        for host in self.hosts.iter().filter(|host| learns_from_dns && host.network.lacks_queue) {
            let message = format!(
                "the kernel of {} cannot hold DNS responses, so a connection to a new address can lose its first packet; it needs \
                 the modules nfnetlink_queue and nft_queue",
                host.name
            );
            plan.warn(WarningReason::ClosesMore, message);
        }

        let leaving = id.forward.iter().flat_map(|forward| &forward.out_on);
        for pattern in id.on.iter().chain(leaving) {
            self.interface(id, pattern, plan);
        }
        if id.forward.is_some() {
            self.unfiltered_bridges(id, plan);
            self.tagged_frames(id, plan);
            self.forwarding(id, plan);
            self.forwarded_ends(id, plan);
        }
        for net in self.ends.own.nets.iter().take(COMPARED_MAX) {
            self.own_address(id, *net, plan);
        }

        if id.direction == PolicyType::Egress {
            return;
        }
        if id.action == Action::Deny && id.forward.is_none() && !id.has_address() {
            self.services_for_guests(id, plan);
        }
        self.translated_ports(plan);
    }

    /// Warns if the forward chain of another table, such as Docker's, would drop the allowed connections.
    pub(super) fn forward_policies(&self, fleet: &Fleet<'_>, plan: &mut ObjectPlan) -> Result<(), PlanError> {
        let arriving =
            self.ids.iter().filter(|id| id.direction == PolicyType::Ingress && id.action == Action::Allow);
        let keys = Vec::from_iter(arriving.take(COMPARED_MAX).map(RuleId::key));

        for Host { name, network, .. } in self.hosts.iter().take(COMPARED_MAX) {
            if let Some(host) = fleet.hosts.iter().find(|host| host.name == *name && host.is_of_protect()) {
                forward_policies::compare(&keys, fleet, host, network, plan)?;
            }
        }
        Ok(())
    }

    /// Warns of other firewalls that can still drop the connections. All hosts get a rule that names its servers by address, but only those
    /// that have the address are checked.
    fn other_firewalls(&self, plan: &mut ObjectPlan) {
        let named = &self.ends.own.nets;
        let is_meant =
            |host: &&Host<'_>| named.is_empty() || named.iter().any(|net| host.has_address_in(*net));

        for host in self.hosts.iter().filter(is_meant) {
            // kube-proxy and the pod network need their rules, so nobody must be told to switch them off.
            let mut firewalls = host.network.other_firewalls.clone();
            firewalls.retain(|name| name != LEGACY_FILTER || !host.network.is_kubernetes_node());
            if firewalls.is_empty() {
                continue;
            }

            let message = format!(
                "another firewall on {} can still drop these connections: {}. To switch it off, run there: ",
                host.name,
                first_names(&firewalls, NAMED_MAX)
            );
            plan.warn(WarningReason::OtherFirewall, Message::from(message).ctl("import --steps"));
        }
    }

    /// Warns that a `deny` does not close the host's DNS and DHCP for its guests.
    fn services_for_guests(&self, id: &RuleId, plan: &mut ObjectPlan) {
        let is_denied =
            |(protocol, port): &(u8, u16)| self.ids.iter().any(|id| id.ports.has_number(*protocol, *port));
        if id.ports != Ports::Any && !BRIDGE_SERVICES.iter().any(is_denied) {
            return;
        }

        let mut bridges = BTreeSet::new();
        for host in &self.hosts {
            let Some(scope) = &host.scope else { continue };
            for (name, net) in host.network.links().filter(|(name, _)| scope.bridge(name).is_some()) {
                let has_bridge = id.on.is_empty() || id.on.iter().any(|on| interface::matches(on, name));
                let has_guests = id.other.is_anywhere() || overlaps(&self.ends.other.nets, net);
                if has_bridge && has_guests {
                    bridges.insert(name);
                }
            }
        }
        if !bridges.is_empty() {
            let names = first_names(bridges, NAMED_MAX);
            plan.warn(WarningReason::AlwaysOpen, format!("DNS and DHCP stay open for the guests at {names}"));
        }
    }

    /// Warns if an interface in `--on` or `--out-on` matches no packet, because it is absent, was renamed, or is a port of a bridge.
    fn interface(&self, id: &RuleId, pattern: &str, plan: &mut ObjectPlan) {
        if pattern == LOOPBACK && self.hosts.iter().any(|host| host.scope.is_some()) {
            plan.warn(
                WarningReason::NoMatch,
                "a protected host does not filter lo, so the rule matches nothing there",
            );
        }

        // Group the hosts by the reason, so that each reason gives one warning.
        let mut lacking: Vec<&Host<'_>> = Vec::new();
        let mut replaced: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
        let mut of_containers: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for host in &self.hosts {
            let replacement = match host.network.why_no_packets(pattern) {
                Some(NoPackets::PortOf(parent)) => {
                    if let Some(advice) = host.network.advice_for_port_of(parent) {
                        of_containers.entry(advice).or_default().insert(host.name);
                        continue;
                    }
                    ("is a port of", parent)
                }
                Some(NoPackets::Renamed(name)) => ("has the name", name),
                // A node gets these interfaces with its first pod.
                Some(NoPackets::Absent) if is_pod_interface(pattern) && host.network.is_kubernetes_node() => {
                    continue;
                }
                Some(NoPackets::Absent) => {
                    lacking.push(host);
                    continue;
                }
                None => continue,
            };
            replaced.entry(replacement).or_default().insert(host.name);
        }

        for ((relation, name), hosts) in replaced {
            let mut better = id.clone();
            let leaving = better.forward.iter_mut().flat_map(|forward| &mut forward.out_on);
            for named in better.on.iter_mut().chain(leaving).filter(|named| *named == pattern) {
                name.clone_into(named);
            }
            let (hosts, command) = (first_names(hosts, NAMED_MAX), self.for_all_ports(&better));
            let message = Message::from(format!(
                "{pattern} {relation} {name} on {hosts}, so the rule matches nothing there; use: "
            ))
            .then(command);
            plan.warn(WarningReason::NoMatch, message);
        }

        for (advice, hosts) in of_containers.into_iter().take(NAMED_MAX) {
            let hosts = first_names(hosts, NAMED_MAX);
            let message = format!(
                "{pattern} is a port of a bridge on {hosts}, so the rule matches nothing there. {advice}"
            );
            plan.warn(WarningReason::NoMatch, message);
        }

        if let Some(first) = lacking.first() {
            let hosts = first_names(lacking.iter().map(|host| host.name), NAMED_MAX);
            let message = format!(
                "there is no interface {pattern} on {hosts}, so the rule matches nothing there until it appears; {} has {}",
                first.name,
                usable_interfaces(&first.network)
            );
            plan.warn(WarningReason::NoMatch, message);
        }
    }

    /// Warns if the kernel of a host does not forward the packets of a rule with `--forward`.
    fn forwarding(&self, id: &RuleId, plan: &mut ObjectPlan) {
        let nets = || self.ends.other.nets.iter().chain(&self.ends.forwarded_to.nets);
        let forwards = |network: &HostNetwork| match nets().next() {
            Some(_) => nets().any(|net| network.forwards(net.addr())),
            None => network.forwards_ipv4 || network.forwards_ipv6,
        };
        let hosts = Vec::from_iter(
            self.hosts.iter().filter(|host| !forwards(&host.network) && !self.is_for_bridge(id, host)),
        );
        if hosts.is_empty() || self.may_limit_nat {
            return;
        }

        let family = nets().next().map_or(Family::V4, Family::of);
        let names = first_names(hosts.iter().map(|host| host.name), NAMED_MAX);
        let mut message = format!(
            "the kernel of {names} does not forward such packets, so the rule matches nothing there. "
        );
        if !hosts.iter().all(|host| host.scope.as_ref().is_some_and(|scope| scope.closes_forwarding())) {
            message += &format!("{CLOSE_FORWARDING_FIRST}. ");
        }
        if family == Family::V6 {
            message += "Each interface that gets its address or route from a router needs net.ipv6.conf.INTERFACE.accept_ra=2. ";
        }

        let setting = family.select("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding");
        plan.warn(
            WarningReason::NoMatch,
            Message::from(message + "To switch forwarding on: ").shell(format!("sysctl {setting}=1")),
        );
    }

    /// Warns if a rule with `--forward` names its own host as the client or the server, because a host does not forward its own
    /// connections. With several hosts, another one may forward them, so there is no warning.
    fn forwarded_ends(&self, id: &RuleId, plan: &mut ObjectPlan) {
        let ([host], Some(Forward { to, out_on })) = (&self.hosts[..], &id.forward) else { return };
        let own_part = |peers: &Peers| {
            if peers.names.contains(host.name) {
                return Some(Peers::host(host.name.to_owned()));
            }
            let is_own =
                |net: &&IpNet| net.prefix_len() == net.max_prefix_len() && host.network.is_own(net.addr());
            peers.nets.iter().take(COMPARED_MAX).find(is_own).map(|net| Peers::of_nets([*net]))
        };

        let better = if let Some(own) = own_part(to) {
            RuleId { own, forward: None, ..id.clone() }
        } else if let Some(own) = own_part(&id.other) {
            RuleId {
                direction: PolicyType::Egress,
                own,
                other: to.clone(),
                on: out_on.clone(),
                forward: None,
                ..id.clone()
            }
        } else {
            return;
        };

        let command = self.for_all_ports(&better);
        let message = Message::from(format!(
            "{} does not forward its own connections, so the rule matches nothing for {}; use: ",
            host.name, better.own
        ))
        .then(command);
        plan.warn(WarningReason::NoMatch, message);
    }

    /// Checks an address that names the enforcing hosts, as in `--to 10.0.0.5`. Warns if no host has it, or if it is the network of a
    /// host's guests.
    fn own_address(&self, id: &RuleId, net: IpNet, plan: &mut ObjectPlan) {
        let text = net_text(&net);
        let mut is_known = false;
        for host in &self.hosts {
            is_known |= host.has_address_in(net) || host.network.is_group(net.addr());
            // `load_balancer` has better advice for such an address.
            is_known |= id.direction == PolicyType::Ingress && self.load_balancer(id, host).is_some();

            // The further checks need the one interface that has addresses in the network.
            let inside = host.network.links().filter(|(_, own)| net.contains(&own.addr()));
            let inside = BTreeSet::from_iter(inside.map(|(name, _)| name));
            let [interface] = Vec::from_iter(inside)[..] else { continue };
            let has_guests = host.scope.as_ref().is_some_and(|scope| scope.bridge(interface).is_some());
            if has_guests && net.prefix_len() < net.max_prefix_len() {
                let command = self.for_all_ports(&forwarded(id, Peers::of_nets([net]), host.name));
                let message = Message::from(format!(
                    "of {text}, the rule matches only the address of {} itself; for its guests: ",
                    host.name
                ))
                .then(command);
                plan.warn(WarningReason::NoMatch, message);
            } else {
                self.other_interfaces(id, net, host, interface, plan);
            }
        }

        if is_known || self.hosts.is_empty() {
            return;
        }

        // No host has the address, so the user probably means forwarded connections, or the opposite direction.
        let routers = || self.hosts.iter().filter(|host| host.network.forwards(net.addr()));
        let nearest = routers().find(|host| host.has_route_to(net));
        if nearest.is_none() && !self.knows_all {
            return;
        }

        let advice = if let Some(router) = nearest.or_else(|| routers().next()) {
            let command = self.for_all_ports(&forwarded(id, Peers::of_nets([net]), router.name));
            Message::from(format!("for the connections that {} forwards: ", router.name)).then(command)
        } else {
            let (direction, words) = match id.direction {
                PolicyType::Ingress => (PolicyType::Egress, "to"),
                PolicyType::Egress => (PolicyType::Ingress, "from"),
            };
            let better =
                RuleId { direction, own: id.other.clone(), other: Peers::of_nets([net]), ..id.clone() };
            Message::from(format!("for a host's connections {words} that address: "))
                .then(self.for_all_ports(&better))
        };
        let message = Message::from(format!(
            "no host is known to have the address {text}, so the rule matches nothing for it; "
        ))
        .then(advice);
        plan.warn(WarningReason::NoMatch, message);
    }

    /// Warns that `allow --to ADDRESS` also admits clients at the host's other interfaces. Linux accepts the packets for each of its
    /// addresses at each interface.
    fn other_interfaces(
        &self,
        id: &RuleId,
        net: IpNet,
        host: &Host<'_>,
        interface: &str,
        plan: &mut ObjectPlan,
    ) {
        let admits_everybody =
            id.action == Action::Allow && id.direction == PolicyType::Ingress && id.is_for_everybody();
        if !admits_everybody || interface == LOOPBACK {
            return;
        }
        let others =
            host.network.links().map(|(name, _)| name).filter(|name| ![LOOPBACK, interface].contains(name));
        let others = first_names(BTreeSet::from_iter(others), NAMED_MAX);
        if !others.is_empty()
            && let Some(end) = StableNames::of([&*host.network]).replace([interface]).pop()
        {
            let interface = end.interfaces.join(",");
            let mut better = RuleId { on: end.interfaces, own: Peers::of_nets([net]), ..id.clone() };
            if !end.networks.is_empty() {
                better.other = Peers::of_nets(
                    end.networks
                        .into_iter()
                        .filter(|clients| clients.addr().is_ipv4() == net.addr().is_ipv4()),
                );
            }

            let message = format!(
                "clients on {others} of {} can reach {} too; for {interface} alone, take this rule back with --remove, and use: ",
                host.name,
                net_text(&net)
            );
            plan.warn(WarningReason::OpensMore, Message::from(message).then(self.for_all_ports(&better)));
        }
    }

    /// The command for the suggested rule `id`, with all ports and options of the user's command.
    fn for_all_ports(&self, id: &RuleId) -> Message {
        let mut arguments = id.arguments();
        arguments.splice(1..2, self.ids.iter().map(|id| id.ports.to_string()));
        self.command(arguments)
    }

    fn command(&self, mut arguments: Vec<String>) -> Message {
        arguments.extend_from_slice(&self.options);
        command(arguments)
    }
}

impl Host<'_> {
    fn has_address_in(&self, net: IpNet) -> bool {
        self.network.is_own(net.addr()) || self.network.links().any(|(_, own)| net.contains(&own.addr()))
    }

    /// Whether a route other than the default one leads there.
    fn has_route_to(&self, net: IpNet) -> bool {
        self.network.routing.routes.iter().any(|route| !route.is_default() && overlaps(&[route.to], net))
    }
}

/// The interfaces that a rule can name, for a message.
pub(crate) fn usable_interfaces(network: &HostNetwork) -> String {
    let names: BTreeSet<&str> =
        network.links().map(|(name, _)| name).filter(|name| *name != LOOPBACK).collect();
    if names.is_empty() { "none with an address".to_owned() } else { first_names(names, 2 * NAMED_MAX) }
}

/// The same rule for machines behind a host instead of the host itself.
fn forwarded(id: &RuleId, machines: Peers, host: &str) -> RuleId {
    let own = Peers::host(host.to_owned());
    match id.direction {
        PolicyType::Ingress => {
            RuleId { own, forward: Some(Forward { to: machines, out_on: Vec::new() }), ..id.clone() }
        }
        PolicyType::Egress => RuleId {
            direction: PolicyType::Ingress,
            own,
            other: machines,
            on: Vec::new(),
            forward: Some(Forward {
                to: id.with_servers_around_exception().as_ref().unwrap_or(id).other.clone(),
                out_on: id.on.clone(),
            }),
            ..id.clone()
        },
    }
}

fn overlaps(nets: &[IpNet], other: IpNet) -> bool {
    nets.iter().take(COMPARED_MAX).any(|net| net.contains(&other) || other.contains(net))
}
