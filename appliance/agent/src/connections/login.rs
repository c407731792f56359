//! Finds out before a write whether it cuts off the operator: whether it closes SSH, or the tunnel that carries their session.
//!
//! An open connection continues under any policy. So the evaluator gets the first packets of a new login and of a new tunnel.
//!
//! The check cannot be part of the write: once the operator is cut off, the response might not arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use appliance_analysis::evaluator::{Changes, Evaluator, Reason};
use appliance_analysis::tracer::{Peer, Question, Tracer};
use appliance_dataplane::dns::Names;
use appliance_host::interfaces::Interfaces;
use appliance_host::sockets::connections::TcpConnection;
use appliance_planner::as_command;
use appliance_protocol::queries::login_check::{Login, LoginCheck};
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{self, CLIENT_PORT, Packet, Path, TCP};
use appliance_resources::protection::LOCAL_TIER;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Message, NodeReportStatus, ResourceKey, is_visible_to_others};

use super::local::protected_interfaces;
use super::tunnel::{Opening, any_client};

/// How the operator reaches this host.
#[derive(Default)]
pub struct Access {
    /// The SSH connections that count as the operator's.
    pub sessions: Vec<TcpConnection>,
    /// The ports of this host's SSH server. They count only without a session.
    pub ssh_ports: Vec<u16>,
    /// The first packets of the tunnels that carry the sessions.
    pub tunnels: Vec<Opening>,
}

/// This host.
pub struct LoginHost {
    pub name: String,
    pub interfaces: Interfaces,
    pub network: HostNetwork,
    pub report: NodeReportStatus,
    pub dns: Names,
    /// The objects of `--local`.
    pub local_rules: Changes,
}

/// The policy before or after the change.
struct Policy<'a> {
    cluster: &'a Tracer,
    host: Evaluator,
}

impl LoginHost {
    /// What a change closes of the operator's access.
    pub fn check(&self, stored: &Tracer, changes: Changes, access: &Access) -> LoginCheck {
        let logins = self.logins(access);
        let mut check = LoginCheck::default();
        for login in &logins {
            check.checked_addresses.extend([client_of(login), login.to.ip()]);
        }
        for Opening { packet, .. } in &access.tunnels {
            let ends = [packet.source, packet.destination, packet.final_destination()];
            check.checked_addresses.extend(ends.map(|end| end.ip()));
        }
        if changes.is_empty() || check.checked_addresses.is_empty() {
            return check;
        }

        let mut paths: Vec<Path> = logins.iter().filter_map(|login| self.path(login)).collect();
        paths.extend(access.tunnels.iter().map(|opening| opening.packet.path.clone()));
        let remedy = self.way_back(&changes);

        let with_local =
            (!self.local_rules.is_empty()).then(|| stored.with_changes(self.local_rules.clone()));
        let stored = with_local.as_ref().unwrap_or(stored);
        let before = self.policy(stored, protected_interfaces(&self.report, &Changes::new()), &paths);
        let protected = protected_interfaces(&self.report, &changes);
        let changed = stored.with_changes(changes);
        let after = self.policy(&changed, protected, &paths);

        check.closed_logins.extend(logins.into_iter().filter(|login| {
            self.verdict(&before, login) == Some(Verdict::Allow)
                && self.verdict(&after, login) == Some(Verdict::Deny)
        }));
        let of_logins = self.describe_logins(&after, &check.closed_logins);
        let of_tunnels = self.describe_tunnels(&before, &after, &access.tunnels);
        for finding in of_logins.into_iter().chain(of_tunnels) {
            let message = finding.then(". ").then(&remedy);
            check.warnings.push(CommandWarning::new(WarningReason::CutsOffOperator, message));
        }
        check
    }

    /// The logins like the sessions if there are any, and otherwise those at the ports of this host's SSH server.
    fn logins(&self, access: &Access) -> BTreeSet<Login> {
        let remote = access.sessions.iter().filter(|session| !session.is_internal());
        let mut logins: BTreeSet<Login> =
            remote.map(|session| Login { from: Some(session.remote.ip()), to: session.local }).collect();
        if !logins.is_empty() {
            return logins;
        }

        let addresses = self.interfaces.values().flat_map(|interface| &interface.addresses);
        for own in addresses.filter(|own| is_visible_to_others(own)) {
            let login = |port: &u16| Login { from: None, to: SocketAddr::new(*own, *port) };
            logins.extend(access.ssh_ports.iter().map(login));
        }
        logins
    }

    fn way_back(&self, changes: &Changes) -> Message {
        let start = Message::from("To take the change back, run ");
        if self.is_local(changes) {
            return start.then("the opposite command with --local before you log out");
        }
        start
            .mention("undo")
            .then(" before you log out, or ")
            .mention("trial abort")
            .then(" during its trial")
    }

    /// Whether a command with `--local` makes the change, so that the history cannot undo it.
    fn is_local(&self, changes: &Changes) -> bool {
        let mut policies = changes.values().flatten().filter_map(|object| object.policy());
        policies.any(|policy| policy.tier == LOCAL_TIER)
            || changes.keys().any(|key| self.local_rules.contains_key(key))
    }

    /// Prepares a policy for packets on these paths. `protected` has the endpoints that the kernel knows.
    fn policy<'a>(
        &self,
        cluster: &'a Tracer,
        mut protected: BTreeMap<String, String>,
        paths: &[Path],
    ) -> Policy<'a> {
        let mut names = BTreeSet::new();
        for path in paths {
            names.extend(path.interface(InterfaceSide::Arriving).or(path.interface(InterfaceSide::Leaving)));
        }
        for name in names {
            if let Some(endpoint) =
                self.related(name).find_map(|other| cluster.endpoint_at(&self.name, other))
            {
                protected.entry(name.to_owned()).or_insert(endpoint);
            }
        }

        let interfaces: BTreeMap<String, Vec<IpAddr>> = self
            .interfaces
            .iter()
            .map(|(name, interface)| (name.clone(), interface.addresses.iter().copied().collect()))
            .collect();
        Policy { cluster, host: cluster.evaluator_with(&self.name, interfaces, protected) }
    }

    fn verdict(&self, policy: &Policy<'_>, login: &Login) -> Option<Verdict> {
        if let Some(packet) = self.packet(login) {
            return Some(policy.host.verdict(&packet));
        }

        let message =
            packet::Message { protocol: TCP, source_port: CLIENT_PORT, port: login.to.port(), icmp: None };
        let question =
            Question::between(Peer::Address(client_of(login)), Peer::Address(login.to.ip()), message);
        policy.cluster.verdict(&question).ok()?
    }

    /// The finding about the first client with a closed login.
    fn describe_logins(&self, after: &Policy<'_>, closed: &[Login]) -> Option<Message> {
        let first = closed.first()?;
        let of_client = closed.iter().filter(|login| login.from == first.from);
        let servers = first_names(of_client.map(|login| login.to.to_string()), NAMED_MAX);
        let client = first.from.map(|from| format!(" for your address {from}")).unwrap_or_default();
        let cause = match self.packet(first) {
            Some(packet) => after.cause(&packet),
            None => "the policy of that host denies it".into(),
        };

        let finding = format!("this change closes SSH at {servers}{client}, so it can lock you out: ");
        Some(Message::from(finding).then(cause))
    }

    /// One finding for each tunnel that could not connect again.
    fn describe_tunnels(
        &self,
        before: &Policy<'_>,
        after: &Policy<'_>,
        openings: &[Opening],
    ) -> Vec<Message> {
        let mut closed: BTreeMap<&str, (Message, BTreeSet<String>)> = BTreeMap::new();
        for opening in openings {
            let mut packet = opening.packet.clone();
            packet.names = self.dns.of(packet.source.ip(), packet.final_destination().ip());

            // Only a rule for the port shows that this host is meant to be the server too.
            let is_needed = if opening.is_reversed {
                before.has_rule_for(&packet)
            } else {
                before.host.verdict(&packet) == Verdict::Allow
            };
            if is_needed && after.host.verdict(&packet) == Verdict::Deny {
                let (_, flows) =
                    closed.entry(&opening.tunnel).or_insert_with(|| (after.cause(&packet), BTreeSet::new()));
                flows.insert(opening.to_string());
            }
        }

        let mut findings = Vec::new();
        for (tunnel, (cause, flows)) in closed {
            let flows = first_names(flows, NAMED_MAX);
            let closes = format!("this change closes the tunnel {tunnel} of your SSH session ({flows})");
            let finding = Message::from(closes).then(", so it can lock you out: ").then(cause);
            findings.push(finding.then(". A new login can still work, until the tunnel connects again"));
        }
        findings
    }

    /// The first packet of a login. `None` if the session is on another host.
    fn packet(&self, login: &Login) -> Option<Packet> {
        let client = SocketAddr::new(client_of(login), CLIENT_PORT);
        let mut packet = Packet::new(self.path(login)?, TCP, client, login.to);
        packet.names = self.dns.of(client.ip(), login.to.ip());
        Some(packet)
    }

    fn path(&self, login: &Login) -> Option<Path> {
        let (owner, _) =
            self.interfaces.iter().find(|(_, interface)| interface.addresses.contains(&login.to.ip()))?;
        Some(Path::In { from: self.arriving(login, owner).to_owned() })
    }

    /// The interface at which a login arrives. A client in a VPN can connect to an address of another interface, its `owner`.
    fn arriving<'a>(&'a self, login: &Login, owner: &'a str) -> &'a str {
        let Some(client) = login.from else { return owner };
        let possible = self.network.possible_arrivals(client, login.to.ip());
        match possible.first() {
            Some(routed) if !possible.contains(&owner) => routed,
            _ => owner,
        }
    }

    /// The other names of an interface, and those of the devices below a macvlan and the like. Their endpoints protect it too.
    fn related<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let mut found = vec![name];
        let mut next = 0;
        while let Some(upper) = found.get(next).copied() {
            next += 1;
            let Some(interface) = self.interfaces.get(upper) else { continue };
            for other in interface.on_top_of.iter().chain(&interface.alternative_names) {
                if !found.contains(&other.as_str()) {
                    found.push(other);
                }
            }
        }
        found.into_iter()
    }
}

impl Policy<'_> {
    /// Whether a rule or a failsafe port admits the packet, and not merely the lack of policy.
    fn has_rule_for(&self, packet: &Packet) -> bool {
        let request = self.host.evaluate_connection(packet).request;
        let reason = request.decided_by().map(|stage| stage.reason);
        request.verdict == Verdict::Allow && matches!(reason, Some(Reason::Rule | Reason::Failsafe))
    }

    /// Why the packet is denied.
    fn cause(&self, packet: &Packet) -> Message {
        let connection = self.host.evaluate_connection(packet);
        let stage = connection.reply.as_ref().unwrap_or(&connection.request).decided_by();

        let (object, text) = match stage.map(|stage| (stage.reason, stage.steps.last())) {
            Some((Reason::Rule, Some(step))) => {
                (step.policy, format!("{} denies it", self.name_of(step.policy)))
            }
            Some((Reason::Blocked(block), _)) => (block, format!("{block} blocks the address")),
            Some((Reason::Unusable(object), _)) => (object, format!("{object} cannot be enforced")),
            _ => return "no rule allows it".into(),
        };
        Message::from(text).about(object, "")
    }

    /// The command that has written a policy, or else its kind and name.
    fn name_of(&self, key: &ResourceKey) -> String {
        let object = self.cluster.of_kind(key.kind).find(|object| object.key() == *key);
        match object.and_then(as_command::of_policy) {
            Some(command) => format!("`{command}`"),
            None => key.to_string(),
        }
    }
}

fn client_of(login: &Login) -> IpAddr {
    login.from.unwrap_or(any_client(login.to.ip()))
}

#[cfg(test)]
mod tests {
    use appliance_host::interfaces::Interface;
    use appliance_resources::packet::UDP;
    use appliance_resources::{AnyResource, ReportedAddresses, Unknown};
    use serde_json::{Value, json};

    use super::*;

    const UNDO: &str = "To take the change back, run `appliance ctl undo` before you log out, or `appliance ctl trial abort` during its trial";

    fn host() -> LoginHost {
        let addresses = ["10.0.0.1".parse().unwrap()].into();
        let macvlan = Interface { addresses, on_top_of: Some("eth0".to_owned()), ..Interface::default() };
        let interfaces = [("mv0", macvlan), ("eth0", Interface::default()), ("eth1", Interface::default())];
        LoginHost {
            name: "h1".to_owned(),
            interfaces: interfaces.map(|(name, interface)| (name.to_owned(), interface)).into(),
            network: HostNetwork::default(),
            report: NodeReportStatus::default(),
            dns: Names::default(),
            local_rules: Changes::new(),
        }
    }

    fn object(kind: &str, spec: Value) -> AnyResource {
        let value = json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": "x"}, "spec": spec});
        let mut object = AnyResource::from_value(value, Unknown::Refuse).unwrap();
        object.set_defaults();
        object
    }

    fn endpoint(interface: &str) -> AnyResource {
        object("HostEndpoint", json!({"node": "h1", "interfaceName": interface}))
    }

    fn policy(action: &str) -> AnyResource {
        let rule = json!({"action": action, "protocol": "UDP", "destination": {"ports": [51820]}});
        object("GlobalNetworkPolicy", json!({"selector": "all()", "ingress": [rule]}))
    }

    fn check(stored: Vec<AnyResource>, written: AnyResource, access: &Access) -> LoginCheck {
        let stored = Tracer::new(stored, &ReportedAddresses::default(), Vec::new());
        host().check(&stored, Changes::from([(written.key(), Some(written))]), access)
    }

    fn through_tunnel(is_reversed: bool) -> Access {
        let peer: SocketAddr = "10.0.0.3:40000".parse().unwrap();
        let path = Path::In { from: "mv0".to_owned() };
        let packet = Packet::new(path, UDP, peer, "10.0.0.1:51820".parse().unwrap());
        let opening = Opening { tunnel: "wg0".to_owned(), packet, peer: Some(peer.ip()), is_reversed };
        Access { tunnels: vec![opening], ..Access::default() }
    }

    #[test]
    fn new_endpoint_closes_ssh_at_the_address_of_a_macvlan_above_it() {
        let access = Access { ssh_ports: vec![2222], ..Access::default() };

        let closed = check(Vec::new(), endpoint("eth0"), &access);
        assert_eq!(closed.closed_logins.len(), 1);
        assert_eq!(
            closed.warnings[0].message,
            format!(
                "this change closes SSH at 10.0.0.1:2222, so it can lock you out: no rule allows it. {UNDO}"
            )
        );

        assert!(check(Vec::new(), endpoint("eth1"), &access).warnings.is_empty());
    }

    #[test]
    fn closed_tunnel_is_named_with_its_port_its_peer_and_the_cause() {
        let closed = check(vec![endpoint("eth0"), policy("Allow")], policy("Deny"), &through_tunnel(false));

        let CommandWarning { reason, message, .. } = &closed.warnings[0];
        assert_eq!(*reason, WarningReason::CutsOffOperator);
        assert!(
            message.contains("the tunnel wg0 of your SSH session (51820/udp from 10.0.0.3)"),
            "{message}"
        );
        assert!(message.contains(&format!("{} denies it", policy("Deny").key())), "{message}");
        assert!(closed.closed_logins.is_empty(), "an older ctl would call the port SSH");
    }

    #[test]
    fn tunnel_that_this_host_has_opened_needs_its_port_only_if_a_rule_admits_it() {
        let access = through_tunnel(true);

        assert!(check(Vec::new(), endpoint("eth0"), &access).warnings.is_empty());
        assert_eq!(check(vec![endpoint("eth0"), policy("Allow")], policy("Deny"), &access).warnings.len(), 1);
    }
}
