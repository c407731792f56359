//! A problem of a cluster that needs an operator, as `cluster check` lists it.

use appliance_resources::Message;
use serde::{Deserialize, Serialize};

/// One problem. Its text says what to do.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// What a program needs to know about it.
    pub subject: Subject,
    /// The sentences for people.
    pub text: Message,
}

/// What a problem is about.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Subject {
    /// The kind of the problem.
    pub kind: ProblemKind,
    /// The hosts that have it. The list is empty for a problem of the whole cluster.
    pub hosts: Vec<String>,
}

/// The kinds of problems. `docs/reference/json.md` lists them for scripts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProblemKind {
    /// Too few voters answer for a change.
    NoQuorum,
    /// The loss of one voter would stop all changes.
    FewVoters,
    /// The host does not answer.
    Unreachable,
    /// Members cannot connect to each other at their addresses.
    Connection,
    /// The host is no member any more.
    Removed,
    /// The host has not returned after a restore.
    NotReturned,
    /// The host is far behind the changes of the cluster.
    Lag,
    /// The data of the host differs from that of the others.
    Diverged,
    /// The cluster has lost changes that the host had enforced.
    LostChanges,
    /// The host needs an upgrade.
    OldVersion,
    /// The certificate of the host has expired, or will soon.
    Certificate,
    /// The disk of the host is nearly full.
    DiskFull,
    /// The host accepts all traffic.
    Unprotected,
    /// Some traffic passes the rules of the host.
    PartlyProtected,
    /// The protection of the host ends unless somebody confirms it.
    OnTrial,
    /// Somebody has run `disarm` on the host.
    Disarmed,
    /// The host does not enforce an object, or lacks the current rules.
    NotEnforced,
    /// The host cannot save its rules for the next boot.
    Unsaved,
    /// Another program on the host drops what the rules allow.
    OtherFirewall,
    /// Another program keeps changing the rules of the host.
    Drift,
    /// A NAT rule has stopped working.
    StoppedRule,
    /// A part of the check has failed.
    NotChecked,
    /// The node of the host reports something else, which only the text describes.
    #[default]
    #[serde(other)]
    Alarm,
}

impl Problem {
    /// A problem of these hosts.
    pub fn new(
        kind: ProblemKind,
        hosts: impl IntoIterator<Item = impl ToString>,
        text: impl Into<Message>,
    ) -> Problem {
        let hosts = hosts.into_iter().map(|host| host.to_string()).collect();

        Problem { subject: Subject { kind, hosts }, text: text.into() }
    }

    /// A problem that belongs to no single host.
    pub fn of_cluster(kind: ProblemKind, text: impl Into<Message>) -> Problem {
        Problem { subject: Subject { kind, hosts: Vec::new() }, text: text.into() }
    }
}
