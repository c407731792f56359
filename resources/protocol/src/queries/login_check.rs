//! The response to the check that `ctl` requests before each write: whether the write can lock the operator out.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::Message;
use appliance_resources::command::{CommandWarning, WarningReason};
use serde::{Deserialize, Serialize};

/// The status of an Impact with `sshOnly`.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoginCheck {
    /// The logins that the change denies.
    pub closed_logins: Vec<Login>,
    /// What `ctl` prints before the write. The warnings about the operator come first.
    pub warnings: Vec<CommandWarning>,
    /// The addresses in the evaluated packets. The other addresses of a list make no difference to the check.
    pub checked_addresses: BTreeSet<IpAddr>,
    /// The result, if the request has `?risk=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub risk: Option<Risk>,
    /// With `?trial=true`: the reasons to try the change first, whoever makes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs_trial: Option<Vec<String>>,
}

/// Whether a change can lock somebody out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all_fields = "camelCase")]
pub enum Risk {
    /// The check has found nothing.
    None,
    /// The operator cannot log in afterwards, or their tunnel cannot connect again.
    CutsOffOperator {
        /// The affected hosts besides that of the session.
        other_hosts: BTreeSet<String>,
    },
    /// Fewer clients can reach SSH afterwards.
    NarrowsSsh,
    /// The check has no result. A kind that only a later version knows is read as this one.
    #[serde(other)]
    Unknown,
}

/// A new SSH connection.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Login {
    /// `None` for a client anywhere.
    pub from: Option<IpAddr>,
    /// The SSH server.
    pub to: SocketAddr,
}

impl LoginCheck {
    /// A check that has found nothing.
    pub fn safe() -> LoginCheck {
        LoginCheck { risk: Some(Risk::None), ..LoginCheck::default() }
    }

    /// Merges the check of other hosts into this one. A lock-out that is certain takes precedence over an unknown result.
    pub fn add(&mut self, other: LoginCheck) {
        self.closed_logins.extend(other.closed_logins);
        self.warnings.extend(other.warnings);

        match (&mut self.risk, other.risk) {
            (
                Some(Risk::CutsOffOperator { other_hosts }),
                Some(Risk::CutsOffOperator { other_hosts: more }),
            ) => {
                other_hosts.extend(more);
            }
            (Some(Risk::CutsOffOperator { .. }), _) | (_, None | Some(Risk::None)) => {}
            (own, risk) => *own = risk,
        }
    }

    /// A check that has no result for this reason.
    pub fn unknown(why: impl Into<Message>) -> LoginCheck {
        let message = Message::from("it is unknown whether this change can lock you out: ").then(why.into());
        let warnings = vec![CommandWarning::new(WarningReason::NotChecked, message)];
        LoginCheck { warnings, risk: Some(Risk::Unknown), ..LoginCheck::default() }
    }
}
