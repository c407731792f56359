//! Finds the commands that keep open what a `protect`, an import or a join closes although somebody seems to need it.
//!
//! A `Need` is a piece of lost access that looks wanted, such as the port of a VPN server. Each need becomes an `allow` command, which is
//! tested: it is planned on top of the change, and the rows are calculated again. If the access is still lost, there is no advice.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::access::{
    AccessChange, ChangeScope, ChangedRow, HostGroup, LostClient, PeersPart, Ports, Target, Unknown, Way,
};
use appliance_analysis::exposure::Service;
use appliance_analysis::kubernetes::KubernetesAdvice;
use appliance_analysis::remedy::Remedy;
use appliance_analysis::traffic::{Adviser, Places};
use appliance_protocol::queries::plan::Plan;
use appliance_registry::expanded_change::States;
use appliance_resources::Message;
use appliance_resources::address::Family;
use appliance_resources::command::RuleSpec;
use appliance_resources::compact::CompactSort;
use appliance_resources::network::{StableEnd, StableNames, is_public};
use appliance_resources::packet::{ECHO_REQUEST, ICMP, LOOPBACK, UDP};
use appliance_resources::rule::interface;

/// Upper limit for the commands that are tested for one plan.
const TESTS_MAX: usize = 5;

/// A command names at most this many clients. More of them need a network or a label, which only the user can choose.
const CLIENTS_MAX: usize = 3;

/// Some of the access that a row loses. An empty list is no condition.
#[derive(PartialEq)]
struct Need {
    hosts: Vec<String>,
    way: Way,
    ports: Ports,
    peers: Vec<IpAddr>,
    on: StableEnd,
    out_on: StableEnd,
    /// The words that follow "To keep" in the advice, such as "answering DHCP clients".
    what: String,
}

/// Adds the tested commands to `plan.advice`.
pub(super) fn add(plan: &mut Plan, states: &States, mut scope: ChangeScope, may_continue: &dyn Fn() -> bool) {
    let kubernetes = KubernetesAdvice::new(&states.before, &states.after, &scope.inventories, may_continue);
    let has_only_nodes = |group: &HostGroup, advice: &KubernetesAdvice| {
        group.hosts.iter().all(|host| advice.nodes.contains(host))
    };

    // Collect the needs of all groups, without those that the advice for Kubernetes covers.
    let places = Places::new(&states.before);

    let mut all = Vec::new();
    for group in &plan.change.groups {
        let mut needs = needs(group, &scope, &places);
        if let Some(advice) = kubernetes.as_ref().filter(|advice| has_only_nodes(group, advice)) {
            needs.retain(|need| !need.is_of_kubernetes(advice, &scope));
        }
        all.extend(needs.into_iter().map(|need| (&group.hosts, need)));
    }

    // The commands for Kubernetes apply to all its nodes, so they are shown once, below the last table with such a node.
    if let Some(advice) = &kubernetes
        && let Some(host) = plan
            .change
            .groups
            .iter()
            .rev()
            .flat_map(|group| &group.hosts)
            .find(|host| advice.nodes.contains(host))
    {
        plan.advice.insert(host.clone(), advice.messages.clone());
    }

    // Test the command for each need, and advise it only if it keeps the access.
    let adviser = Adviser::new(&states.after, may_continue);
    for (hosts, need) in all.into_iter().take(TESTS_MAX) {
        let hosts = if need.hosts.is_empty() { hosts } else { &need.hosts };
        let remedy = Remedy::allow(need.rule(hosts));
        let Some(advised) = adviser.state_after(&remedy) else { continue };

        scope.hosts = Some(hosts.iter().cloned().collect());
        let remaining = AccessChange::new(&states.before, &advised, &scope, may_continue);
        if remaining.groups.iter().all(|group| need.is_met_in(group))
            && let Some(first) = hosts.first()
        {
            let advice = Message::from(format!("To keep {}: ", need.what)).ctl(remedy.command);
            plan.advice.entry(first.clone()).or_default().push(advice);
        }
    }
}

/// The needs of a group, first those whose loss nobody notices at once.
fn needs(group: &HostGroup, scope: &ChangeScope, places: &Places<'_>) -> Vec<Need> {
    let losing = || group.rows.iter().filter(|row| !row.lost.is_nobody());
    let targets =
        group.rows.iter().map(|row| &row.target).chain(group.unchanged.iter().map(|row| &row.target));

    let inventories = group.hosts.iter().filter_map(|host| scope.inventories.get(host));
    let networks = Vec::from_iter(inventories.map(|inventory| &inventory.network));
    let names = StableNames::of(networks.iter().copied());

    // Paths into networks of containers come last. They are many, and must not use up the tests before the containers' path to the outside.
    let has_containers = |name: &String| networks.iter().any(|network| network.has_containers(name));
    let mut rows = Vec::from_iter(losing().filter(|row| Need::of_tunnel(row).is_none()));
    rows.compact_sort_by_key(|row| {
        !row.target.out_on.is_empty() && row.target.out_on.iter().all(has_containers)
    });

    let mut needs = Vec::from_iter(losing().filter_map(Need::of_tunnel));
    needs.extend(targets.filter_map(Need::of_sender).filter(|need| !need.is_met_in(group)));
    for row in rows {
        if let Some(of_interfaces) = Need::of_interfaces(row, &inner_interfaces(group, scope), &names) {
            for need in of_interfaces {
                if !needs.contains(&need) {
                    needs.push(need);
                }
            }
        } else if let Some(need) = Need::of_losers(row) {
            needs.extend(need.without_pods(places));
        }
    }
    needs
}

/// The interfaces without a default route. A command that is copied without thought must not open anything to the internet.
fn inner_interfaces<'a>(group: &HostGroup, scope: &'a ChangeScope) -> BTreeSet<&'a str> {
    let mut inner = BTreeSet::new();
    let mut uplinks = BTreeSet::new();
    for host in &group.hosts {
        let Some(inventory) = scope.inventories.get(host) else { return BTreeSet::new() };
        let routed = inventory.network.routing.routes.iter().flat_map(|route| &route.interfaces);
        inner.extend(routed.map(String::as_str).filter(|name| *name != LOOPBACK));
        uplinks.extend(Family::ALL.into_iter().flat_map(|family| inventory.network.routing.uplinks(family)));
    }
    &inner - &uplinks
}

impl Need {
    fn new(way: Way, ports: &Ports, what: String) -> Need {
        Need {
            hosts: Vec::new(),
            way,
            ports: ports.clone(),
            peers: Vec::new(),
            on: StableEnd::default(),
            out_on: StableEnd::default(),
            what,
        }
    }

    /// The need of a VPN server, or of a protocol without ports, that the change closes completely.
    fn of_tunnel(row: &ChangedRow) -> Option<Need> {
        let ports = &row.target.ports;
        let what = match service(&row.target)? {
            _ if !row.after.admitted.is_nobody() => return None,
            service if service.is_vpn_server() => format!("the VPN at {ports}, and SSH through it"),
            Service { port: 0, .. } => ports.to_string(),
            _ => return None,
        };
        Some(Need::new(Way::Incoming, ports, what))
    }

    /// The need of a DHCP server, a VPN or a protocol without ports to send. Their packets do not all count as replies.
    fn of_sender(target: &Target) -> Option<Need> {
        let service = service(target)?;
        if let Some(port) = service.dhcp_client_port() {
            let ports = Ports::Range { first: port, last: port, protocol: UDP };
            return Some(Need::new(Way::Outgoing, &ports, "answering DHCP clients".to_owned()));
        }

        let has_no_ports = service.port == 0;
        let sends = has_no_ports || service.is_vpn_server();
        sends.then(|| Need::new(Way::Outgoing, &target.ports, format!("sending {}", target.ports)))
    }

    /// A forwarded path from inner interfaces, or a service that closes only at such interfaces, as for guests.
    fn of_interfaces(row: &ChangedRow, inner: &BTreeSet<&str>, names: &StableNames) -> Option<Vec<Need>> {
        let Target { way, ports, out_on, .. } = &row.target;
        let parts = &row.lost.0;

        // Find the inner interfaces at which the row loses access. A part that names no interface is lost at all of them.
        let mut on = Vec::from_iter(inner.iter().map(ToString::to_string));
        on.retain(|name| parts.iter().any(|part| part.on.is_empty() || part.on.contains(name)));
        let is_lost_only_inside =
            parts.iter().all(|part| !part.on.is_empty() && part.on.iter().all(|name| on.contains(name)));

        let what = match (way, ports) {
            _ if on.is_empty() || is_hairpin(&on, out_on) => return None,
            (Way::Forwarded, Ports::AllOthers { .. }) => "forwarding from".to_owned(),
            _ if is_lost_only_inside && service(&row.target).is_some() => format!("{ports} on"),
            _ => return None,
        };

        let mut needs = Vec::new();
        for on in names.replace(on) {
            for out_on in names.replace(out_on) {
                let what = format!("{what} {}", on.interfaces.join(", "));
                needs.push(Need { on: on.clone(), out_on, ..Need::new(*way, ports, what) });
            }
        }
        Some(needs)
    }

    /// The few real clients of a port, at the hosts that they use. A stranger in the internet may be a scanner, and gets no advice.
    fn of_losers(row: &ChangedRow) -> Option<Need> {
        let Target { way, ports, .. } = &row.target;
        let is_known = |loser: &&LostClient| {
            loser.is_yours || loser.name.is_some() || loser.address.is_some_and(|address| !is_public(address))
        };

        let hosts = &row.losers.iter().find(is_known)?.hosts;
        let clients = row.losers.iter().filter(is_known).filter(|loser| loser.hosts == *hosts);
        let peers = Vec::from_iter(clients.filter_map(|loser| loser.address));
        if *way == Way::Forwarded || first_port(ports).is_none() || !(1..=CLIENTS_MAX).contains(&peers.len())
        {
            return None;
        }

        let whom = if peers.len() == row.losers.len() { "its users" } else { "some of its users" };
        Some(Need {
            hosts: hosts.iter().cloned().collect(),
            peers,
            ..Need::new(*way, ports, format!("{ports} for {whom}"))
        })
    }

    /// Replaces each client that is a pod or a container by the interface or network behind which it is, instead of naming its address.
    fn without_pods(mut self, places: &Places<'_>) -> Vec<Need> {
        let place = |peer: &IpAddr| places.of(self.hosts.first()?, *peer);
        let all = BTreeSet::from_iter(self.peers.iter().filter_map(place));
        let others = Vec::from_iter(self.peers.iter().copied().filter(|peer| place(peer).is_none()));

        let at_place = |on| Need {
            hosts: self.hosts.clone(),
            on,
            ..Need::new(self.way, &self.ports, self.what.clone())
        };
        let mut needs = Vec::from_iter(all.into_iter().map(at_place));
        if !others.is_empty() {
            self.peers = others;
            needs.insert(0, self);
        }
        needs
    }

    /// Whether the commands for a Kubernetes cluster take the place of this advice. An administrator's machine still needs its own rule.
    fn is_of_kubernetes(&self, advice: &KubernetesAdvice, scope: &ChangeScope) -> bool {
        let networks = || {
            advice
                .nodes
                .iter()
                .filter_map(|host| scope.inventories.get(host))
                .map(|inventory| &inventory.network)
        };
        let leads_to_pods = |name: &String| networks().any(|network| network.leads_to_pods(name));
        let is_node = |peer: &IpAddr| networks().any(|network| network.is_own(*peer));

        match self.way {
            Way::Forwarded => self.on.interfaces.iter().any(leads_to_pods),
            Way::Incoming => {
                let has_port =
                    first_port(&self.ports).is_some_and(|(protocol, port)| advice.has_port(protocol, port));
                has_port && self.peers.iter().all(is_node)
            }
            Way::Outgoing => false,
        }
    }

    fn rule(&self, hosts: &[String]) -> RuleSpec {
        let given = |values: &[String]| if values.is_empty() { None } else { Some(values.to_vec()) };
        let hosts = given(hosts);
        let peers = given(&Vec::from_iter(self.peers.iter().map(IpAddr::to_string)));
        let ports = if first_port(&self.ports).is_some() { self.ports.to_string() } else { "any".to_owned() };

        let rule = RuleSpec { ports: vec![ports], on: given(&self.on.interfaces), ..RuleSpec::default() };
        match self.way {
            Way::Incoming => RuleSpec { from: peers.or(self.on.peers()), to: hosts, ..rule },
            Way::Outgoing => RuleSpec { out: true, from: hosts, to: peers.or(self.on.peers()), ..rule },
            Way::Forwarded => RuleSpec {
                forward: true,
                at: hosts,
                out_on: given(&self.out_on.interfaces),
                from: self.on.peers(),
                to: self.out_on.peers(),
                ..rule
            },
        }
    }

    fn is_met_in(&self, group: &HostGroup) -> bool {
        !group.unknown.contains(&Unknown::LimitReached)
            && !group.rows.iter().any(|row| self.may_be_lost_in(row))
    }

    fn may_be_lost_in(&self, row: &ChangedRow) -> bool {
        let Target { way, ports, out_on, .. } = &row.target;
        let shares_ports = first_port(&self.ports).is_none() || self.ports.overlaps(ports);

        // One address stands for each network of containers.
        let containers = self.on.networks.iter().filter_map(|net| net.hosts().nth(2));
        let peers = Vec::from_iter(self.peers.iter().copied().chain(containers));
        let has_peer = |part: &PeersPart| {
            peers.is_empty() || peers.iter().any(|peer| part.addresses.contains(*peer) != Some(false))
        };
        *way == self.way
            && shares_ports
            && interface::overlap(out_on, &self.out_on.interfaces)
            && !is_hairpin(&self.on.interfaces, out_on)
            && row
                .lost
                .0
                .iter()
                .any(|part| interface::overlap(&part.on, &self.on.interfaces) && has_peer(part))
    }
}

/// The service of an incoming row at which a program listens.
fn service(target: &Target) -> Option<Service> {
    let (protocol, port) = first_port(&target.ports)?;
    let process = target.program.clone()?;
    (target.way == Way::Incoming).then(|| Service { protocol, port, process, ..Service::default() })
}

/// The protocol and the lowest port, which is 0 for a protocol without ports. `None` if `allow` has no word for these ports.
fn first_port(ports: &Ports) -> Option<(u8, u16)> {
    match *ports {
        Ports::Range { protocol, first, .. } => Some((protocol, first)),
        Ports::Protocol { protocol } => Some((protocol, 0)),
        Ports::Ping => Some((ICMP, ECHO_REQUEST.into())),
        Ports::Icmp { .. } | Ports::AllOthers { .. } | Ports::Other => None,
    }
}

/// Whether a path arrives and leaves at the same interface. Such peers reach each other directly, so they need no rule.
fn is_hairpin(on: &[String], out_on: &[String]) -> bool {
    on.len() == 1 && on == out_on
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn advice_names_neither_a_stranger_nor_a_host_that_the_client_does_not_use() {
        let loser = |address, host| json!({"address": address, "hosts": [host], "isConnected": true, "isYours": false});
        let ports = json!({"type": "range", "protocol": 6, "first": 6379, "last": 6379});
        let row = json!({
            "target": {"way": "incoming", "ports": ports},
            "before": {}, "after": {}, "lost": [{}], "gained": [],
            "losers": [loser("8.8.8.8", "db1"), loser("10.0.0.66", "db1"), loser("10.0.0.67", "db2")],
        });

        let need = Need::of_losers(&serde_json::from_value(row).unwrap()).unwrap();
        assert_eq!(need.hosts, ["db1"]);
        assert_eq!(need.peers, [IpAddr::from([10, 0, 0, 66])]);
    }
}
