//! The rows of the table of access and of the plan, as the API sends them, with their words for people.
//!
//! A row has a [`Target`], such as incoming connections to `5432/tcp`, and an [`Access`], which says who reaches that target. The access is
//! divided into [`Share`]s, one for each decision: for example, `role=web` is allowed by a rule, and all others are denied.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Packet, Path};
use serde::{Deserialize, Serialize};

use super::decision::{AccessDecision, AccessOutcome, Cause};
use super::peers::{Addresses, Peers, has_interface, interfaces_text, items_max};
use super::ports::Ports;
use crate::words::Author;

/// Who reaches one service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AccessRow {
    /// The service.
    pub target: Target,
    /// Who reaches it.
    pub access: Access,
}

/// A service at which a change has an effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangedRow {
    /// The service.
    pub target: Target,
    /// Who reaches it before the change.
    pub before: Access,
    /// Who reaches it afterwards.
    pub after: Access,
    /// The peers whose connections stop passing, get another destination, or lose their masquerading or their replies.
    pub lost: Peers,
    /// The peers whose connections begin to pass.
    pub gained: Peers,
    /// The real clients among `lost`, from open connections and recorded flows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losers: Vec<LostClient>,
}

/// A peer that has used a service, and loses its access.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LostClient {
    /// The hosts that have seen it.
    #[serde(default)]
    pub hosts: BTreeSet<String>,
    /// Its address. A viewer does not get it.
    pub address: Option<IpAddr>,
    /// Its name, if the cluster knows one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether it has an open connection.
    pub is_connected: bool,
    /// Whether that connection can be an SSH session of the caller.
    pub is_yours: bool,
}

/// What the connections of a row have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    /// How they use the host.
    pub way: Way,
    /// Their ports before NAT.
    pub ports: Ports,
    /// The address of the host, or the servers of forwarded connections.
    #[serde(default, skip_serializing_if = "Addresses::is_all")]
    pub at: Addresses,
    /// The interfaces at which forwarded connections leave, if these matter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub out_on: Vec<String>,
    /// The program that listens, or the workload. The text is empty for a socket of an unknown program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
}

/// How a connection uses a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Way {
    /// It goes to an address of the host, even if NAT then sends it on.
    Incoming,
    /// A process of the host begins it.
    Outgoing,
    /// It goes to the address of another machine, of a guest or of a workload.
    Forwarded,
}

/// Who reaches a service in one state of the policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Access {
    /// All peers whose connections pass.
    pub admitted: Peers,
    /// Whether they include machines that no rule names, at an interface that can lead to the internet.
    pub admits_strangers: bool,
    /// The peers by decision, first those that pass. Each peer is in one share.
    pub shares: Vec<Share>,
}

/// The peers of a row that get the same decision.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Share {
    /// The decision.
    pub decision: AccessDecision,
    /// The clients, or the servers of outgoing connections.
    pub peers: Peers,
}

/// The clients that get around a closed published port, by routing the address of its target through the host.
pub struct Detour(Peers);

/// Why rows can be missing or wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Unknown {
    /// The host has sent no inventory, so the rows have no programs, and rely on its last description.
    SilentHost,
    /// The host has never described its network, so any client may arrive at any interface.
    Network,
    /// The host has NAT rules of other programs that it cannot read.
    Nat,
    /// The kernel of the host has other rules than those of the policy.
    OtherRules,
    /// The host has too many listening ports, so some rows lack their programs.
    Programs,
    /// The calculation has reached a limit, so rows are missing.
    LimitReached,
    /// The connections or the flows of the host could not be read completely, so clients can be missing.
    Traffic,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// A connection to look up. For ICMP, the port of the server is the type, and that of the client is the code.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    /// How it uses the host.
    pub way: Way,
    /// The protocol number.
    pub protocol: u8,
    /// The source.
    pub client: SocketAddr,
    /// The destination before NAT.
    pub server: SocketAddr,
    /// The interface at which it arrives, if that is known.
    pub arriving: Option<&'a str>,
    /// The interface at which it leaves, if that is known.
    pub leaving: Option<&'a str>,
}

impl Way {
    pub(super) const ALL: [Way; 3] = [Way::Incoming, Way::Outgoing, Way::Forwarded];
}

impl<'a> Connection<'a> {
    /// The connection that begins with a packet. A translated packet counts as one to an address of the host.
    pub fn of(packet: &'a Packet) -> Connection<'a> {
        let way = match packet.path {
            Path::Out { .. } | Path::Loopback => Way::Outgoing,
            Path::Through { .. } if packet.translated_to.is_none() => Way::Forwarded,
            Path::In { .. } | Path::Through { .. } => Way::Incoming,
        };

        let mut client = packet.source;
        let mut server = packet.destination;
        if let Some(message) = packet.icmp {
            client.set_port(message.code.into());
            server.set_port(message.r#type.into());
        }

        let arriving = packet.path.interface(InterfaceSide::Arriving);
        let leaving = packet.path.interface(InterfaceSide::Leaving);
        Connection { way, protocol: packet.protocol, client, server, arriving, leaving }
    }

    /// Whether its other end is among these peers. `None` if that is not known.
    pub fn is_with(&self, peers: &Peers) -> Option<bool> {
        match self.way {
            Way::Outgoing => peers.contains(self.server.ip(), self.leaving, self.client.port()),
            Way::Incoming | Way::Forwarded => {
                peers.contains(self.client.ip(), self.arriving, self.client.port())
            }
        }
    }
}

impl AccessRow {
    /// Whether a program or the target of a NAT rule waits for the connections.
    pub fn has_server(&self) -> bool {
        self.target.program.is_some() || !self.access.nat_targets().is_empty()
    }

    /// Whether the row exists only for DHCP, IGMP or the DNS of guests, and nothing listens. A short view can omit it.
    pub fn is_housekeeping(&self) -> bool {
        self.target.program.is_none() && self.access.is_housekeeping()
    }
}

impl ChangedRow {
    /// Whether the row exists only for DHCP, IGMP or the DNS of guests, and nothing listens. A short view can omit it.
    pub fn is_housekeeping(&self) -> bool {
        let states = [&self.before, &self.after];
        self.target.program.is_none()
            && states.iter().any(|access| access.is_housekeeping())
            && !states.iter().any(|access| access.has_rule_of_user())
    }

    /// Whether somebody loses access that they use, or that a rule has granted. It is not enough that a port of an unprotected host
    /// closes, and the operator's own session has the check for a lock-out.
    pub fn takes_access(&self) -> bool {
        let is_in_use = self.losers.iter().any(|client| !client.is_yours);
        let is_denied_by_rule =
            |share: &Share| !share.decision.passes() && matches!(share.decision.cause, Cause::Rule(_));
        let denies_server = self.target.program.is_some() && self.after.shares.iter().any(is_denied_by_rule);

        !self.lost.is_nobody() && (is_in_use || denies_server || self.before.has_rule_of_user())
    }

    /// Whether the change can take its access from this connection.
    pub fn may_lose(&self, connection: &Connection<'_>) -> bool {
        self.target.may_contain(connection) && connection.is_with(&self.lost) != Some(false)
    }
}

impl Target {
    /// Whether a connection belongs to the row, as far as that is known.
    pub fn may_contain(&self, connection: &Connection<'_>) -> bool {
        let at = if self.way == Way::Outgoing { connection.client } else { connection.server };

        self.way == connection.way
            && self.ports.contains(connection.protocol, connection.server.port())
            && self.at.contains(at.ip()) != Some(false)
            && has_interface(&self.out_on, connection.leaving) != Some(false)
    }
}

/// `53/udp at 10.0.0.1`, or `all ports to 10.1.0.0/24 out on lan0`. The text does not have the way.
impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = items_max(formatter);
        let preposition = match self.way {
            Way::Incoming => "at",
            Way::Outgoing => "from",
            Way::Forwarded => "to",
        };

        write!(formatter, "{}", self.ports)?;
        if !self.at.is_all() {
            write!(formatter, " {preposition} {}", self.at.text("any address", limit))?;
        }
        if !self.out_on.is_empty() {
            write!(formatter, " out on {}", interfaces_text(&self.out_on, limit))?;
        }
        Ok(())
    }
}

impl Access {
    /// The shares whose connections pass.
    pub fn passing(&self) -> impl Iterator<Item = &Share> {
        self.shares.iter().filter(|share| share.decision.passes())
    }

    /// The share of a connection of the row. `None` if several shares may have it.
    pub fn share_of(&self, connection: &Connection<'_>) -> Option<&Share> {
        let mut possible = self.shares.iter().filter(|share| connection.is_with(&share.peers) != Some(false));
        let first = possible.next()?;

        possible.next().is_none().then_some(first)
    }

    /// The destinations to which NAT sends the connections, as `--to` takes them.
    pub fn nat_targets(&self) -> BTreeSet<String> {
        self.shares.iter().filter_map(|share| share.decision.translation?.target()).collect()
    }

    /// The clients that reach the target of a published port although the port is closed for them.
    pub fn detour(&self) -> Option<Detour> {
        let shares = self.shares.iter().filter(|share| share.decision.has_detour);
        let peers = Peers(shares.flat_map(|share| share.peers.0.clone()).collect());

        (!peers.is_nobody()).then_some(Detour(peers))
    }

    fn is_housekeeping(&self) -> bool {
        let is_needed = |share: &Share| matches!(share.decision.cause, Cause::Network | Cause::GuestService);
        self.shares.iter().any(is_needed) && !self.has_rule_of_user() && self.nat_targets().is_empty()
    }

    fn has_rule_of_user(&self) -> bool {
        self.passing().any(|share| match &share.decision.cause {
            Cause::Rule(rule) => Author::of(&rule.policy) != Author::Protect,
            cause => *cause == Cause::ManyRules,
        })
    }
}

/// The admitted peers with their limits and translations: `anyone (limit 6/30s)`, or `anyone on lan0 (masqueraded)`.
impl fmt::Display for Access {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::from_iter(self.passing().map(|share| (&share.peers, remark(&share.decision))));
        if parts.windows(2).all(|pair| pair[0].1 == pair[1].1) {
            parts = vec![(&self.admitted, parts.pop().map(|(_, remark)| remark).unwrap_or_default())];
        }

        let detour = self.detour();
        if detour.is_some() && self.admitted.is_nobody() {
            parts.clear();
        }

        let rejected = self.shares.iter().filter(|share| share.decision.outcome == AccessOutcome::Rejected);
        for (position, (peers, remark)) in parts.into_iter().enumerate() {
            formatter.write_str(if position == 0 { "" } else { "; " })?;
            peers.fmt(formatter)?;
            formatter.write_str(&remark)?;
        }

        if let Some(detour) = detour {
            formatter.write_str(if self.admitted.is_nobody() { "" } else { "; " })?;
            detour.fmt(formatter)?;
        }

        for share in rejected {
            formatter.write_str(" (rejects ")?;
            share.peers.fmt(formatter)?;
            formatter.write_str(")")?;
        }
        Ok(())
    }
}

/// `by a route to the target: anyone on eth0`.
impl fmt::Display for Detour {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("by a route to the target: ")?;
        self.0.fmt(formatter)
    }
}

/// The limit, the translation and the lack of replies in parentheses, or an empty text.
fn remark(decision: &AccessDecision) -> String {
    let limit = decision.limit.iter().map(|limit| format!("limit {limit}"));
    let mut words = Vec::from_iter(limit.chain(decision.translation.iter().map(ToString::to_string)));
    if decision.denied_targets > 0 {
        words.push(format!("but not to {} of these", decision.denied_targets));
    }
    if decision.is_one_way {
        words.push("no replies".to_owned());
    }

    if words.is_empty() { String::new() } else { format!(" ({})", words.join(", ")) }
}

/// A clause about the host, such as "its network is not known".
impl fmt::Display for Unknown {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Unknown::SilentHost => {
                "the host has not answered, so its rules, programs and clients are not known"
            }
            Unknown::Network => "the network of the host is not known",
            Unknown::Nat => "the host cannot read all NAT rules of other programs, so more ports may be open",
            Unknown::OtherRules => "the host enforces other rules than these",
            Unknown::Programs => "the host has too many listening ports, so some programs are missing",
            Unknown::LimitReached => "the calculation has reached a limit, so rows are missing",
            Unknown::Traffic => {
                "the traffic of the host is not known completely, so more clients may lose access"
            }
            Unknown::Other => "the rows may be incomplete",
        })
    }
}
