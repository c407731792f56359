//! Finds out before a write whether it cuts off the operator: whether it closes SSH, or the tunnel that carries their session.
//!
//! An open connection continues under any policy. So the evaluator gets the first packets of a new login and of a new tunnel. This
//! file evaluates them at this host, with its present interfaces and NAT, and adds what `fleet_logins` finds at the others.
//!
//! The check cannot be part of the write: once the operator is cut off, the response might not arrive.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use appliance_analysis::evaluator::{Changes, Evaluator, Reason};
use appliance_analysis::tracer::{Peer, PreparedPolicy};
use appliance_dataplane::dns::Names;
use appliance_host::interfaces::Interfaces;
use appliance_protocol::queries::login_check::{Login, LoginCheck, Risk};
use appliance_registry::expanded_change::{ExpandedChange, States};
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::compact::CollectMap;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::network::{Arrival, HostNetwork, is_public};
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{CLIENT_PORT, Packet, Path, TCP, UDP};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Message, NodeReportStatus, is_visible_to_others};

use super::fleet_logins::{Fleet, Incomplete, Loss};
use super::local::protected_interfaces;
use super::login_access::Access;
use super::login_cause;
use super::tunnel::{Opening, any_client};
use super::ways_in::Client;

const LIMIT_REACHED: &str = "the check has reached its limit before it has covered all hosts";

/// The facts about this host that the check needs.
pub struct LoginHost {
    pub name: String,
    pub interfaces: Interfaces,
    pub network: HostNetwork,
    pub report: NodeReportStatus,
    pub dns: Names,
}

/// The policy before or after the change.
struct Policy<'a> {
    /// The policy of the whole cluster.
    cluster: &'a PreparedPolicy,
    /// Its evaluator for this host.
    host: Evaluator,
    /// The network of this host, with the NAT of the policy.
    network: Cow<'a, HostNetwork>,
}

/// What a change closes.
#[derive(Default)]
struct Closed {
    logins: Vec<Login>,
    /// One sentence for each warning.
    findings: Vec<Message>,
    /// The hosts that the operator loses besides that of their session.
    other_hosts: BTreeSet<String>,
    /// Whether the check has reached its limit before it has covered all hosts.
    is_incomplete: bool,
}

impl LoginHost {
    /// What a change closes of the operator's access.
    pub fn check(
        &self,
        stored: &Arc<PreparedPolicy>,
        mut change: ExpandedChange,
        access: &Access,
        may_continue: &dyn Fn() -> bool,
    ) -> LoginCheck {
        let mut closed = self.closed_by(stored, &change, access, may_continue);

        // An open trial can revert, so the operator must not depend on its rules.
        if closed.findings.is_empty() && !closed.is_incomplete && !change.on_trial.is_empty() {
            change.on_trial.clear();
            closed = self.closed_by(stored, &change, access, may_continue);
        }

        let risk = if !closed.findings.is_empty() {
            Risk::CutsOffOperator { other_hosts: closed.other_hosts }
        } else if closed.is_incomplete {
            return LoginCheck::unknown(LIMIT_REACHED);
        } else {
            Risk::None
        };

        let warning = |finding: Message| CommandWarning::new(WarningReason::CutsOffOperator, finding);
        let mut warnings = Vec::from_iter(closed.findings.into_iter().map(warning));
        if closed.is_incomplete {
            warnings.extend(LoginCheck::unknown(LIMIT_REACHED).warnings);
        }

        LoginCheck {
            closed_logins: closed.logins,
            warnings,
            checked_addresses: self.checked_addresses(stored, access),
            risk: Some(risk),
            needs_trial: None,
        }
    }

    /// What the change closes, at this host and at the others.
    fn closed_by(
        &self,
        stored: &Arc<PreparedPolicy>,
        change: &ExpandedChange,
        access: &Access,
        may_continue: &dyn Fn() -> bool,
    ) -> Closed {
        if change.changes.is_empty() {
            return Closed::default();
        }

        let states = change.states(stored);
        let mut closed = Closed::default();
        if change.applies_to(&self.name) {
            closed = self.closed_here(&states, &change.changes, access);
        }

        let mut fleet = Fleet::new(&self.name, &states.before, &states.after, may_continue);
        closed.is_incomplete = self.check_fleet(&mut fleet, access).is_err();
        fleet.losses.retain(|loss| change.applies_to(loss.ends_at));

        // A loss at the host of a session is reported only if the more exact check above has found nothing.
        let session_hosts =
            Vec::from_iter(access.sessions.iter().map(|session| self.host_of(&fleet, session.local)));
        let (at_session_host, others): (Vec<_>, Vec<_>) =
            fleet.losses.into_iter().partition(|loss| session_hosts.contains(&loss.host));
        if closed.findings.is_empty() {
            closed.add(&at_session_host);
        }
        closed.add(&others);
        closed.other_hosts.extend(others.iter().filter_map(|loss| loss.host).map(str::to_owned));
        closed
    }

    /// The logins and tunnels that the change closes at this host.
    fn closed_here(&self, states: &States, changes: &Changes, access: &Access) -> Closed {
        let logins = self.logins(access).into_iter();
        let logins = Vec::from_iter(logins.filter_map(|login| Some((self.packet(&login, access)?, login))));
        let mut paths = Vec::from_iter(logins.iter().map(|(packet, _)| packet.path.clone()));
        paths.extend(access.tunnels.iter().map(|opening| opening.packet.path.clone()));

        let before = self.policy(&states.before, protected_interfaces(&self.report, &Changes::new()), &paths);
        let after = self.policy(&states.after, protected_interfaces(&self.report, changes), &paths);

        let mut closed = Closed::default();
        let mut first_cause = None;
        for (packet, login) in logins {
            if before.host.verdict(&packet) == Verdict::Allow
                && let Some(cause) = after.obstacle(&before, &packet)
            {
                first_cause.get_or_insert(cause);
                closed.logins.push(Login { to: packet.destination, ..login });
            }
        }

        closed.findings.extend(first_cause.and_then(|cause| describe_logins(&closed.logins, cause)));
        closed.findings.extend(self.describe_tunnels(&before, &after, &access.tunnels));
        closed
    }

    /// Checks the operator's tunnels and logins across the cluster. `fleet` collects the losses.
    fn check_fleet<'a>(&'a self, fleet: &mut Fleet<'a>, access: &'a Access) -> Result<(), Incomplete> {
        // `outer` is the operator's address outside of their tunnel. With several peers it is unknown, and no tunnel is checked.
        let peers = BTreeSet::from_iter(access.tunnels.iter().filter_map(|opening| opening.peer));
        let outer = if peers.len() == 1 { peers.first().copied() } else { None };

        let mut vpn_ports = BTreeSet::new();
        for opening in access.tunnels.iter().filter(|opening| outer.is_some() && !opening.is_reversed) {
            fleet.check_tunnel(opening)?;
            if opening.packet.protocol == UDP {
                vpn_ports.insert(opening.packet.final_destination().port());
            }
        }

        for Login { from, to } in self.logins(access) {
            let Some(address) = from else { continue };
            let host = self.host_of(fleet, to);
            let client = Client {
                address,
                names: self.dns.of(address, to.ip()),
                outer,
                jump_host: host.map(|host| Peer::Node(host.to_owned())).or(access.caller.map(Peer::Address)),
                uses_internet: is_public(address) && is_public(to.ip()),
            };

            fleet.check_session(&client, host, to)?;
            fleet.check_others(&client, host, to.ip(), &vpn_ports)?;
        }
        Ok(())
    }

    /// The member that has the address of this server.
    fn host_of<'a>(&'a self, fleet: &Fleet<'a>, server: SocketAddr) -> Option<&'a str> {
        let is_this_host = self.interface_with(server.ip()).is_some();
        if is_this_host { Some(&self.name) } else { fleet.owner(server.ip()) }
    }

    /// The addresses in the packets that the check can have evaluated.
    fn checked_addresses(&self, stored: &PreparedPolicy, access: &Access) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::new();
        for login in self.logins(access) {
            addresses.extend([client_of(&login), login.to.ip()]);
        }
        for Opening { packet, .. } in &access.tunnels {
            addresses
                .extend([packet.source, packet.destination, packet.final_destination()].map(|end| end.ip()));
        }

        if !access.sessions.is_empty() {
            addresses.extend(access.caller);
            for (host, own) in stored.member_addresses() {
                addresses.extend(own);
                addresses.extend(stored.visibility(host).addresses());
            }
        }
        addresses
    }

    /// The logins to check: one with the addresses of each remote session. Without such a session, they are the logins of any client at
    /// each address and SSH port of this host.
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

    /// Builds the evaluator of this host for packets on these paths. `protected` has the endpoints that the kernel knows, by interface.
    fn policy<'a>(
        &'a self,
        cluster: &'a PreparedPolicy,
        mut protected: BTreeMap<String, String>,
        paths: &[Path],
    ) -> Policy<'a> {
        // An interface on the paths that has no endpoint in the kernel gets the one that the policy has for it or for a related name.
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
            .collect_map();
        let host = cluster.evaluator_with(&self.name, interfaces, protected);
        Policy { cluster, host, network: cluster.with_own_nat(&self.name, &self.network) }
    }

    /// One finding for each tunnel that could not connect again.
    fn describe_tunnels(
        &self,
        before: &Policy<'_>,
        after: &Policy<'_>,
        openings: &[Opening],
    ) -> Vec<Message> {
        // For each tunnel: the cause of its first denied packet, and all denied packets as text.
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
            if is_needed && let Some(cause) = after.obstacle(before, &packet) {
                let (_, flows) = closed.entry(&opening.tunnel).or_insert_with(|| (cause, BTreeSet::new()));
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
    fn packet(&self, login: &Login, access: &Access) -> Option<Packet> {
        let client = SocketAddr::new(client_of(login), CLIENT_PORT);
        let server_interface = self.interface_with(login.to.ip())?;

        // A forward can lead to an address of another interface than the one at which the packet arrives.
        let dialed = access.dialed.get(login).copied().unwrap_or(login.to);
        let owner = self.interface_with(dialed.ip()).unwrap_or(server_interface);
        let path = Path::In { from: self.arriving(&Login { to: dialed, ..*login }, owner).to_owned() };

        let mut packet = Packet::new(path, TCP, client, dialed);
        packet.names = self.dns.of(client.ip(), login.to.ip());
        packet.translated_to = (dialed != login.to).then_some(login.to);
        Some(packet)
    }

    /// The interface with this address.
    fn interface_with(&self, address: IpAddr) -> Option<&str> {
        let (name, _) =
            self.interfaces.iter().find(|(_, interface)| interface.addresses.contains(&address))?;
        Some(name)
    }

    /// The interface at which a login arrives. `owner` is the interface that has the server's address. The two can differ, for example for
    /// a client in a VPN.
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

    /// Why the packet does not reach the server that it reaches under the policy `before`. `None` if it does.
    fn obstacle(&self, before: &Policy<'_>, packet: &Packet) -> Option<Message> {
        let server = packet.final_destination();
        let mut packet = packet.clone();

        // The translation in the packet comes from conntrack, which also knows the NAT rules that the node cannot read. So it is replaced
        // only if the change translates the packet differently.
        let translation = self.translation(&packet);
        if translation != before.translation(&packet) {
            packet.translated_to = translation.map(|(to, _)| to);

            // The server may listen only at the address of the session. A redirect that names no address finds such a server too.
            let to = packet.final_destination();
            let is_redirect = translation.is_some_and(|(_, named)| named.is_none());
            if to.port() != server.port() || (to.ip() != server.ip() && !is_redirect) {
                return Some(login_cause::of_nat(packet.translated_to));
            }
        }

        let connection = self.host.evaluate_connection(&packet);
        (connection.verdict() == Verdict::Deny).then(|| login_cause::of_denial(self.cluster, &connection))
    }

    /// The new destination of an arriving packet, and the address that its rule names.
    fn translation(&self, packet: &Packet) -> Option<(SocketAddr, Option<IpAddr>)> {
        let interface = packet.path.interface(InterfaceSide::Arriving)?;
        let arrival = Arrival {
            interface: Some(interface),
            protocol: packet.protocol,
            source: packet.source.ip(),
            destination: packet.destination,
            is_local: self.network.is_own(packet.destination.ip()),
        };

        let (_, target) = arrival.translate(&self.network.nat).found?;
        Some((self.network.translated(target, interface, packet.destination), target.address))
    }
}

impl Closed {
    /// Adds one finding for all of these losses.
    fn add(&mut self, losses: &[Loss<'_>]) {
        self.findings.extend(Loss::describe(losses));
        self.logins.extend(losses.iter().filter_map(Loss::login));
    }
}

/// The finding about the first client with a closed login.
fn describe_logins(closed: &[Login], cause: Message) -> Option<Message> {
    let first = closed.first()?;
    let of_client = closed.iter().filter(|login| login.from == first.from);
    let servers = first_names(of_client.map(|login| login.to.to_string()), NAMED_MAX);
    let client = first.from.map_or("some or all clients".to_owned(), |from| format!("your address {from}"));

    let finding = format!("this change closes SSH at {servers} for {client}, so it can lock you out: ");
    Some(Message::from(finding).then(cause))
}

fn client_of(login: &Login) -> IpAddr {
    login.from.unwrap_or(any_client(login.to.ip()))
}
