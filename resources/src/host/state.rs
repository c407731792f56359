//! How well a host is protected. Its node calculates this, and all clients only show it.
//!
//! A [`HostState`] has a summary, such as `Protected` or `Partial`, and a list of *gaps*. A gap is something that the host does not filter,
//! or does not enforce as written: for example, an interface that has an address but no endpoint.

use super::drop_problem::DropProblem;
use crate::message::Message;
use crate::schema::{object, string_enum};

object! {
    /// How well a host is protected now.
    #[derive(Eq)]
    pub struct HostState {
        /// Protected, Partial (it has gaps), OnTrial (its protection ends with the trial), Observed (it denies nothing), Disarmed,
        /// Open or Unknown.
        "protection" => protection: Protection,
        /// What the host does not filter, or does not enforce as written.
        "gaps" => gaps: Vec<Gap>,
        /// The trial that the host enforces. The other fields include its changes.
        "trial" => trial: Option<String>,
        /// Whether the host may have missed a change of policy.
        "policyMayBeOld" => policy_may_be_old: bool,
        /// The rules that have no effect, because another program drops their connections.
        "dropProblems" => drop_problems: Vec<DropProblem>,
    }

    /// Something that a host does not filter, or does not enforce as written.
    #[derive(Eq)]
    pub struct Gap {
        /// Interface (it has no endpoint), Ipv6 (ipv6Support is false), Endpoint (it has an error), Outdated (the kernel lacks the
        /// current policy), Disarmed, Disabled (--no-enforce), Guests (they bypass the protection of an older version),
        /// RenamedInterface (a Deny rule or a failsafe port no longer matches it), FullLimit (a rate limit does not count
        /// further sources), LocalRule (root has added a rule without the cluster), DnsName (a rule by name
        /// does not follow DNS), PastDocker (the node cannot change iptables for --past-docker),
        /// LostChanges (the cluster has lost changes that the host has enforced), Unsaved (a reboot would load only the
        /// fallback), Inherited (nobody has chosen a default of an older release), MissingModule (the kernel lacks a module for a rule) or Other.
        "kind" => kind: GapKind,
        /// The name of the interface or of the object.
        "name" => name: String,
        /// A description for the operator.
        "message" => message: String,
        /// The parts of the description, unless it is plain text.
        "parts" => parts: Message,
    }
}

string_enum! {
    /// The summary of a [`HostState`].
    #[derive(Default)]
    pub enum Protection {
        /// The policy applies to all packets from the network.
        Protected,
        /// The policy applies, except for the gaps.
        Partial,
        /// The host loses its protection, or a part of it, unless the trial is confirmed.
        OnTrial,
        /// The host only records what it would deny.
        Observed,
        /// An operator has opened the host for a limited time.
        Disarmed,
        /// No HostEndpoint applies to the host, or its node enforces nothing.
        Open,
        /// The node does not answer, has not read the policy yet, or reports a state of a newer version.
        #[default]
        #[serde(other)]
        Unknown,
    } or Default

    /// The cause of a [`Gap`].
    #[derive(Default)]
    pub enum GapKind {
        /// An interface with an address has no endpoint.
        Interface,
        /// `ipv6Support` is false.
        Ipv6,
        /// An endpoint has no interface, or its policy cannot be enforced.
        Endpoint,
        /// The kernel does not have the current policy.
        Outdated,
        /// An operator has run `appliance disarm`.
        Disarmed,
        /// The node runs with `--no-enforce`.
        Disabled,
        /// An older version has protected the host, so guests or neighbours reach published ports or containers without a rule.
        Guests,
        /// The host has kept a default of an older release, which nobody has chosen.
        Inherited,
        /// A Deny rule or a failsafe port no longer matches an interface, because that has another name.
        RenamedInterface,
        /// A rate limit has no room for further sources, and admits them.
        FullLimit,
        /// Root has added a rule with `--local`.
        LocalRule,
        /// The host cannot learn the addresses of the names in its rules, or keeps old ones because a lookup fails.
        DnsName,
        /// The node cannot add or remove its rules in iptables for `--past-docker`.
        PastDocker,
        /// The host keeps its last rules, because the cluster has lost changes that the host has enforced.
        LostChanges,
        /// The node cannot save its rules, so the next boot would load only the fallback with SSH and the cluster.
        Unsaved,
        /// The kernel lacks a module that a rule needs. The gap has the name of the rule's object.
        MissingModule,
        /// A node of another version has reported the gap.
        #[default]
        #[serde(other)]
        Other,
    } or Default
}

impl HostState {
    /// Whether the host has a gap of this kind.
    pub fn has_gap(&self, kind: GapKind) -> bool {
        self.gaps.iter().any(|gap| gap.kind == kind)
    }

    /// Whether monitoring reports the host as unprotected. A node with `--no-enforce` is not meant to protect its host.
    pub fn is_unprotected(&self) -> bool {
        let is_open =
            matches!(self.protection, Protection::Open | Protection::Observed | Protection::Disarmed);
        is_open && !self.has_gap(GapKind::Disabled)
    }

    /// Whether the kernel may accept any packet, whatever the policy says.
    pub fn may_ignore_policy(&self) -> bool {
        [GapKind::Outdated, GapKind::Disarmed, GapKind::Disabled, GapKind::Other]
            .into_iter()
            .any(|kind| self.has_gap(kind))
    }

    /// Whether packets may reach a port that the policy closes.
    pub fn can_bypass_policy(&self) -> bool {
        self.protection == Protection::Open || self.gaps.iter().any(|gap| gap.kind.bypasses_policy())
    }
}

impl Gap {
    /// `name` is that of the interface or of the object, and can be empty.
    pub fn new(kind: GapKind, name: &str, text: impl Into<Message>) -> Gap {
        let text = text.into();
        let message = text.to_string();
        let parts = if text == Message::from(&message) { Message::default() } else { text };

        Gap { kind, name: name.to_owned(), message, parts }
    }

    /// The description for a printer.
    pub fn text(&self) -> Message {
        if self.parts.is_empty() { Message::from(&self.message) } else { self.parts.clone() }
    }
}

impl Protection {
    /// All variants.
    pub const ALL: [Protection; 7] = [
        Protection::Protected,
        Protection::Partial,
        Protection::OnTrial,
        Protection::Observed,
        Protection::Disarmed,
        Protection::Open,
        Protection::Unknown,
    ];
}

impl GapKind {
    /// All variants.
    pub const ALL: [GapKind; 17] = [
        GapKind::Interface,
        GapKind::Ipv6,
        GapKind::Endpoint,
        GapKind::Outdated,
        GapKind::Disarmed,
        GapKind::Disabled,
        GapKind::Guests,
        GapKind::Inherited,
        GapKind::RenamedInterface,
        GapKind::FullLimit,
        GapKind::LocalRule,
        GapKind::DnsName,
        GapKind::PastDocker,
        GapKind::LostChanges,
        GapKind::Unsaved,
        GapKind::MissingModule,
        GapKind::Other,
    ];

    fn bypasses_policy(self) -> bool {
        match self {
            // An endpoint with an error is closed. An interface that it misses is a gap of its own.
            GapKind::Endpoint => false,
            // The evaluator knows the packets that these gaps admit.
            GapKind::Guests | GapKind::Inherited | GapKind::RenamedInterface | GapKind::LocalRule => false,
            // Limits and names apply only to ports that are open.
            GapKind::FullLimit | GapKind::DnsName => false,
            // No rule of iptables can accept what the policy drops.
            GapKind::PastDocker => false,
            // The kernel has the current rules.
            GapKind::Unsaved => false,
            // The rule that replaces one with a missing module opens no port.
            GapKind::MissingModule => false,
            GapKind::Interface
            | GapKind::Ipv6
            | GapKind::Outdated
            | GapKind::LostChanges
            | GapKind::Disarmed
            | GapKind::Disabled
            | GapKind::Other => true,
        }
    }
}

/// The alarm about hosts that keep their last rules and ignore the store, because the cluster has lost changes. `hosts` has their names.
pub fn lost_changes_message(hosts: &str) -> Message {
    let problem = format!(
        "no new change is enforced on {hosts}, because the cluster's rules would allow more than the last rules there, or close SSH. \
         That can happen after a restore or a join"
    );

    with_advice_to_resume(problem.into())
}

/// Appends the advice to run `cluster resume`, after which a host that has kept its last rules follows the store again.
pub(crate) fn with_advice_to_resume(problem: Message) -> Message {
    problem
        .then(". Repeat the changes that you need (allow rules first), and then run: ")
        .ctl("cluster resume")
}

/// The message about a trial of `protect` that has ended without a decision.
pub fn expired_trial_message(host: &str, trial: &str) -> Message {
    Message::from(format!("trial {trial} has expired without a confirmation, "))
        .then(format!("so its protection of {host} was reverted; run "))
        .mention(format!("protect {host}"))
        .then(" again with the same options, or ")
        .mention(format!("unprotect {host}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn state_of_a_newer_version_is_readable() {
        let newer = json!({"protection": "Paused", "gaps": [{"kind": "Tunnel", "message": "m"}]});
        let state: HostState = serde_json::from_value(newer).expect("readable");
        assert_eq!((state.protection, state.gaps[0].kind), (Protection::Unknown, GapKind::Other));
    }
}
