//! What a host does with a connection and why, and the words for that.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::packet::check::Check;
use appliance_resources::packet::origin::Reference;
use serde::{Deserialize, Serialize};

use crate::words;

/// What a host does with some connections.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessDecision {
    /// Whether they pass.
    pub outcome: AccessOutcome,
    /// If they pass and NAT chooses their target by chance: the number of targets for which they fail nevertheless.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub denied_targets: usize,
    /// The rate limit for each client, as `--limit` takes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// What NAT does with them, or would do if they passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub translation: Option<Translation>,
    /// Whether their datagrams arrive although the policy denies the replies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_way: bool,
    /// Whether the clients of a closed published port reach its target if they route that address through the host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_detour: bool,
    /// What decides.
    pub cause: Cause,
}

/// Whether a connection passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AccessOutcome {
    /// It passes.
    Allowed,
    /// The host drops it.
    Denied,
    /// The host refuses it with a reset or an ICMP error.
    Rejected,
    /// A value of a newer version.
    #[serde(other)]
    Unknown,
}

/// What NAT does with a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Translation {
    /// The new destination, if the address changes.
    pub address: Option<IpAddr>,
    /// The new destination port, if the port changes.
    pub port: Option<u16>,
    /// Whether a rule of ours gives the connection the source address of the host.
    pub masquerades: bool,
    /// The number of further destinations among which NAT chooses by chance.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_targets: usize,
}

/// What decides about a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Cause {
    /// The port is that of SSH, which stays open.
    Ssh,
    /// The port is another failsafe port.
    Failsafe,
    /// The cluster needs the connection.
    Cluster,
    /// A rule matches.
    Rule(DecidingRule),
    /// One of a long series of rules matches, which differ only in their addresses.
    ManyRules,
    /// The host needs the packet to stay in its network: DHCP, IGMP or neighbour discovery.
    Network,
    /// A guest uses the DNS or DHCP server of its host.
    GuestService,
    /// The host connects to one of its DNS servers.
    Resolver,
    /// The host connects to one of its containers.
    OwnContainer,
    /// No endpoint applies to the interface or to the IP version.
    Unprotected,
    /// The host only records what it would deny.
    Observed,
    /// The kernel does not have the rules.
    NotEnforced,
    /// The host forwards what no rule denies.
    OpenForwarding,
    /// The connection comes from a guest of the host, or stays within one bridge.
    DefaultForwarding,
    /// The client is blocked.
    Blocked,
    /// The ClusterAccess does not name the client.
    ClusterAccess,
    /// An object is invalid or missing, so the endpoint is closed.
    Unusable {
        /// The object.
        object: Reference,
    },
    /// A built-in rule for workloads denies the connection.
    Workload,
    /// A container is reachable only at its published ports.
    ContainerAddress,
    /// The host forwards only what a rule allows.
    ClosedForwarding,
    /// The host forwards only the connections of its NAT.
    OnlyForNat,
    /// The kernel does not forward this IP version.
    NotForwarded,
    /// The connection stays within a bridge, and meets no rule.
    Bridged,
    /// No route leads to the target of a port forward.
    NoRoute,
    /// No rule of a tier other than `default` allows the connection.
    EndOfTier {
        /// The tier.
        tier: String,
    },
    /// No rule allows the connection.
    NoRule,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// A rule that matches the connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct DecidingRule {
    /// Its policy or profile.
    pub policy: Reference,
    /// Its number in a policy from YAML, from 1. The rules of one command count as one, and have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<usize>,
    /// The command that has written it, without its comment. A very long one is cut, and ends with `…`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The comment of the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// When it ends, as in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
}

impl AccessDecision {
    /// Whether the connections pass, perhaps with a limit.
    pub fn passes(&self) -> bool {
        self.outcome == AccessOutcome::Allowed
    }

    /// Whether connections that pass with this decision fail with a later one, lose their replies, or reach another server.
    pub(super) fn is_lost_by(&self, later: &AccessDecision) -> bool {
        let [old, new] = [self, later].map(|decision| decision.translation.unwrap_or_default());
        let keeps_nat =
            (old.address, old.port) == (new.address, new.port) && (new.masquerades || !old.masquerades);
        let keeps_replies = self.is_one_way || !later.is_one_way;
        let keeps_targets = later.denied_targets <= self.denied_targets;

        self.passes() && !(later.passes() && keeps_nat && keeps_replies && keeps_targets)
    }

    /// Whether connections that fail with this decision pass with a later one.
    pub(super) fn is_gained_by(&self, later: &AccessDecision) -> bool {
        later.passes() && (!self.passes() || later.denied_targets < self.denied_targets)
    }

    /// Whether a client notices no difference between two decisions.
    pub fn has_effect_of(&self, other: &AccessDecision) -> bool {
        self.outcome == other.outcome
            && self.denied_targets == other.denied_targets
            && self.is_one_way == other.is_one_way
            && (!self.passes() || (self.limit == other.limit && self.translation == other.translation))
    }
}

impl Translation {
    /// The new destination as `--to` takes it: `10.0.0.5`, `[fd00::5]:80` or `:8080`. `None` if only the source changes.
    pub fn target(&self) -> Option<String> {
        match (self.address, self.port) {
            (Some(address), Some(port)) => Some(SocketAddr::new(address, port).to_string()),
            (Some(address), None) => Some(address.to_string()),
            (None, port) => Some(format!(":{}", port?)),
        }
    }
}

/// `to 10.0.0.5:80`, `masqueraded`, or both. Several targets are `to 10.0.0.5:80 or 2 more`.
impl fmt::Display for Translation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.target(), self.masquerades) {
            (Some(target), true) => write!(formatter, "to {target}, masqueraded"),
            (Some(target), false) if self.other_targets > 0 => {
                write!(formatter, "to {target} or {} more", self.other_targets)
            }
            (Some(target), false) => write!(formatter, "to {target}"),
            (None, _) => formatter.write_str("masqueraded"),
        }
    }
}

/// A rule, or a phrase such as "no rule allows it".
impl fmt::Display for Cause {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of_check = |check: Check| {
            words::VerdictCause { check: Some(&check), ..words::VerdictCause::default() }.text()
        };

        let text = match self {
            Cause::Rule(rule) => rule.to_string(),
            Cause::ManyRules => "one of many similar rules".to_owned(),
            Cause::Ssh => words::SSH_STAYS_OPEN.to_owned(),
            Cause::Failsafe => of_check(Check::Failsafe),
            Cause::Cluster => of_check(Check::Cluster),
            Cause::Network => of_check(Check::NeighbourDiscovery),
            Cause::GuestService => "guests need DNS and DHCP".to_owned(),
            Cause::Resolver | Cause::OwnContainer | Cause::DefaultForwarding => words::DEFAULT.to_owned(),
            Cause::Unprotected => "not protected".to_owned(),
            Cause::Observed => of_check(Check::Observed),
            Cause::NotEnforced => "the rules are not enforced".to_owned(),
            Cause::OpenForwarding => words::OPEN_FORWARDING.to_owned(),
            Cause::Blocked => of_check(Check::Blocked),
            Cause::ClusterAccess => "the cluster's ports are restricted".to_owned(),
            Cause::Unusable { object } => format!("{} {} cannot be enforced", object.kind, object.name),
            Cause::Workload => "a built-in rule for workloads".to_owned(),
            Cause::ContainerAddress => "containers are reachable only at published ports".to_owned(),
            Cause::ClosedForwarding => of_check(Check::ProtectedHost),
            Cause::OnlyForNat => of_check(Check::OnlyForNat),
            Cause::NotForwarded => of_check(Check::NotForwarded),
            Cause::Bridged => of_check(Check::Bridged),
            Cause::EndOfTier { tier } => words::VerdictCause {
                tier: Some(tier),
                check: Some(&Check::EndOfTier),
                ..words::VerdictCause::default()
            }
            .text(),
            Cause::NoRoute => "no route leads to the target".to_owned(),
            Cause::NoRule => of_check(Check::End),
            Cause::Other => of_check(Check::PolicyUnknown),
        };
        formatter.write_str(&text)
    }
}

/// `allow 80/tcp`, or `policy web, rule 2`.
impl fmt::Display for DecidingRule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&words::rule(&self.policy, self.title.as_deref()))?;
        self.number.map_or(Ok(()), |number| write!(formatter, ", rule {number}"))
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}
