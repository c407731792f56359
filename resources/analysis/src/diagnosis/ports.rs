//! Finds the ports that a rule opens, but whose program does not accept the clients. The usual case is a database that listens only at
//! 127.0.0.1. `status`, `drops` and the warnings of a rule show the result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::address::Family;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::compact::CompactSort;
use appliance_resources::host::listener::Listener;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::{LOOPBACK, TCP, UDP};
use appliance_resources::rule::interface;
use appliance_resources::{Action, AnyResource, PolicyType, Port, Rule, Selector, parse_net};
use ipnet::IpNet;

use super::facts::{Facts, Inquiry};
use super::needs::UnmetNeeds;
use super::sockets::{Unserved, has_address, has_sockets};
use crate::access::{AccessRow, AccessTable, Cause, Inventory, Ports, Way};
use crate::exposure::PortRemark;
use crate::tracer::PreparedPolicy;

/// Upper limit for the hosts that are asked for their sockets, because a warning must not make a command wait for a whole fleet.
const HOSTS_MAX: usize = 8;

/// Single ports that some clients should reach on some hosts.
#[derive(Default)]
pub struct OpenedPorts(Vec<OpenedPort>);

struct OpenedPort {
    hosts: BTreeSet<String>,
    /// The protocol and the port.
    service: (u8, u16),
    /// The rule that opens it. Without one, any other machine is a client.
    rule: Option<Rule>,
}

impl OpenedPorts {
    /// The ports that these policies open. `own` is the host that is asked first.
    pub fn of_policies<'a>(
        prepared: &PreparedPolicy,
        policies: impl IntoIterator<Item = &'a AnyResource>,
        own: &str,
    ) -> OpenedPorts {
        let mut opened = Vec::new();
        for policy in policies {
            let rules = policy.rules_for(PolicyType::Ingress).iter().filter(|rule| is_for_sockets(rule));
            let ports =
                Vec::from_iter(rules.flat_map(|rule| single_ports(rule).map(move |service| (service, rule))));
            if ports.is_empty() {
                continue;
            }

            let hosts = selected_hosts(prepared, policy, own);
            for (service, rule) in ports {
                let has_socket = |host: &&String| {
                    prepared.network(host).is_none_or(|network| reaches_socket(network, rule, service))
                };
                opened.push(OpenedPort {
                    hosts: hosts.iter().filter(has_socket).cloned().collect(),
                    service,
                    rule: Some(rule.clone()),
                });
            }
        }
        OpenedPorts(opened)
    }

    /// A port that a user has asked about. Without a protocol, it stands for TCP and UDP.
    pub fn of_question(hosts: &BTreeSet<String>, protocol: Option<u8>, port: u16) -> OpenedPorts {
        let hosts = BTreeSet::from_iter(hosts.iter().take(HOSTS_MAX).cloned());
        let protocols = [TCP, UDP].into_iter().filter(|one| protocol.is_none_or(|asked| asked == *one));

        OpenedPorts(
            protocols
                .map(|protocol| OpenedPort { hosts: hosts.clone(), service: (protocol, port), rule: None })
                .collect(),
        )
    }

    /// The question for their listeners.
    pub fn inquiry(&self) -> Inquiry {
        let hosts = self.0.iter().flat_map(|opened| opened.hosts.clone()).collect();
        let ports = self.0.iter().map(|opened| opened.service.1).collect();

        Inquiry { hosts, ports, ..Inquiry::default() }.bounded()
    }

    /// One warning for each program that listens on one of the ports, but where no client reaches it. A port without a program gets
    /// none, because a rule often comes before its service.
    pub fn warnings(&self, facts: &Facts) -> Vec<CommandWarning> {
        // Several rules can open the same protocol and port on one host. It is enough that the clients of one reach the program.
        let mut by_place: BTreeMap<(&String, (u8, u16)), Vec<&OpenedPort>> = BTreeMap::new();
        for opened in &self.0 {
            for host in &opened.hosts {
                by_place.entry((host, opened.service)).or_default().push(opened);
            }
        }

        let warning = |((host, service), rules): ((&String, (u8, u16)), Vec<&OpenedPort>)| {
            let serves = |listener: &Listener| rules.iter().any(|opened| opened.can_reach(listener));
            let unserved = Unserved::find(facts.get(host)?.listeners.as_ref()?, service, serves)
                .filter(Unserved::has_program)?;

            let text = format!("on {host}, {unserved}, so it refuses these clients. {}", unserved.advice());
            Some(CommandWarning::new(WarningReason::NoMatch, text))
        };
        by_place.into_iter().filter_map(warning).collect()
    }
}

impl OpenedPort {
    /// Whether a client of the rule can reach the address and the interface of a listener.
    fn can_reach(&self, listener: &Listener) -> bool {
        let family = Family::of_address(listener.address);
        let is_for_listener = |rule: &Rule| {
            let has_server =
                |net: &IpNet| listener.address.is_unspecified() || net.contains(&listener.address);
            let on = listener.interface.as_deref();

            rule.ip_version.is_none_or(|version| version == family.version())
                && may_have(&rule.source.nets, |net| Family::of(net) == family)
                && may_have(&rule.destination.nets, |net| Family::of(net) == family && has_server(net))
                && (on.is_none() || interface::admits(&rule.source.interfaces, on))
        };

        !listener.address.is_loopback() && self.rule.as_ref().is_none_or(is_for_listener)
    }
}

/// The remarks of `status` for one host: its rules that lack an address or an interface, and its open ports whose programs listen only
/// on loopback. The `asked` port also gets a remark if its program listens only at some addresses, or if it has none.
/// Without a table, it is not known which ports are open.
pub fn host_remarks(
    needs: &UnmetNeeds<'_>,
    host: &str,
    inventory: &Inventory,
    table: Option<&AccessTable>,
    asked: Option<u16>,
) -> Vec<PortRemark> {
    let mut remarks = needs.of_host(host, &inventory.network, asked);
    let Some(table) = table else { return remarks };
    if inventory.omits_ports {
        return remarks;
    }

    let listeners = || inventory.listeners.iter().chain(&inventory.at_loopback);
    let at_loopback = inventory.at_loopback.iter().map(|listener| (listener.protocol, listener.port));
    let services = match asked {
        Some(port) => BTreeSet::from([(TCP, port), (UDP, port)]),
        None => at_loopback.collect(),
    };

    for service @ (protocol, port) in services {
        let rows = table.rows.iter().filter(|row| row.target.way == Way::Incoming);
        let rows = Vec::from_iter(rows.filter(|row| row.target.ports.contains(protocol, port)));
        let leads_elsewhere = rows.iter().any(|row| !row.access.nat_targets().is_empty());
        let is_open = rows.iter().any(|row| !row.access.admitted.is_nobody());
        let is_of_interest = asked.is_some() || rows.iter().any(|row| is_opened_by_name(row));
        if leads_elsewhere || !is_of_interest {
            continue;
        }

        let at_address =
            |address| Unserved::find(listeners(), service, |listener| has_address(listener, address));
        let unserved = match asked {
            Some(_) => outer_addresses(&inventory.network).find_map(at_address),
            None => Unserved::find(listeners(), service, |listener| !listener.address.is_loopback()),
        };
        if let Some(unserved) = unserved.filter(|unserved| is_open || unserved.has_program()) {
            remarks.push(PortRemark {
                protocol: Some(protocol),
                has_program: unserved.has_program(),
                text: unserved.to_string(),
            });
        }
    }
    remarks
}

/// Whether a rule for just some ports admits clients. A rule for all ports says nothing about one service.
fn is_opened_by_name(row: &AccessRow) -> bool {
    matches!(row.target.ports, Ports::Range { .. })
        && row.access.passing().any(|share| matches!(share.decision.cause, Cause::Rule(_) | Cause::Ssh))
}

/// The addresses that other machines dial.
fn outer_addresses(network: &HostNetwork) -> impl Iterator<Item = IpAddr> {
    network
        .links()
        .filter(|(name, _)| *name != LOOPBACK && !network.has_containers(name))
        .map(|(_, net)| net.addr())
}

/// Whether a rule admits connections to the host's own programs.
fn is_for_sockets(rule: &Rule) -> bool {
    rule.action == Action::Allow && rule.destination.interfaces.is_empty() && !rule.is_before_nat()
}

fn single_ports(rule: &Rule) -> impl Iterator<Item = (u8, u16)> {
    let protocol = rule.protocol.map(|protocol| protocol.number()).filter(|number| has_sockets(*number));

    rule.destination.ports.iter().filter_map(move |port| match *port {
        Port::Range { min, max } if min == max => Some((protocol?, min)),
        _ => None,
    })
}

/// Whether the host has an address of the rule, and no NAT takes the connections to another port or machine.
fn reaches_socket(network: &HostNetwork, rule: &Rule, service: (u8, u16)) -> bool {
    may_have(&rule.destination.nets, |net| network.links().any(|(_, own)| net.contains(&own.addr())))
        && network.published().all(|published| (published.protocol, published.port) != service)
}

fn selected_hosts(prepared: &PreparedPolicy, policy: &AnyResource, own: &str) -> Vec<String> {
    let Some(selector) = policy.policy().and_then(|spec| spec.selector.parse::<Selector>().ok()) else {
        return Vec::new();
    };

    let mut hosts = Vec::from_iter(prepared.hosts_selected_by(&selector));
    // The own host comes first, so that the limit does not cut it off.
    hosts.compact_sort_by_key(|host| *host != own);
    hosts.into_iter().take(HOSTS_MAX).map(str::to_owned).collect()
}

/// Whether one of the networks of a rule has a property. A rule without networks has all.
fn may_have(nets: &[String], property: impl Fn(&IpNet) -> bool) -> bool {
    nets.is_empty() || nets.iter().filter_map(|net| parse_net(net)).any(|net| property(&net))
}
