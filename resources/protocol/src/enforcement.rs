//! `GET /cluster/enforcement`: the hosts that lack a change which can affect them.

use std::collections::BTreeMap;

use appliance_resources::host::state::Gap;
use serde::{Deserialize, Serialize};

use crate::path;

/// The changes and the hosts that a client asks about. The fields are query parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EnforcementQuery {
    /// `after`: only the changes after this revision count. Without it, all earlier changes count too.
    pub after: Option<u64>,
    /// `revision`: the last change that counts. The default is the newest one.
    pub revision: Option<u64>,
    /// `onlySilent`: report only the problems that the node already knows of, such as a host that is down. The node then need not ask the
    /// leader.
    pub only_silent: bool,
}

impl EnforcementQuery {
    /// The path with the parameters.
    pub fn path(self) -> String {
        let after = self.after.map(|revision| revision.to_string());
        let revision = self.revision.map(|revision| revision.to_string());
        let parameters = [
            ("after", after.as_deref()),
            ("revision", revision.as_deref()),
            ("onlySilent", self.only_silent.then_some("true")),
        ];

        path::with_query(path::ENFORCEMENT, &parameters)
    }
}

/// The response: which hosts do not enforce the requested changes yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Enforcement {
    /// The last change that counts.
    pub revision: u64,
    /// The hosts that lack one of the changes and can be affected by it, in the order of their names.
    pub lagging: Vec<LaggingHost>,
    /// How many other hosts can be affected. They are counted only for a query with `after`, and only if a host lags.
    pub enforcing: usize,
    /// The hosts that can be affected by one of the changes and cannot save their rules for the next boot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
    /// By host: the objects of the changes that need a module which its kernel lacks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_modules: BTreeMap<String, Vec<Gap>>,
}

/// A host that lacks a change which can affect it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LaggingHost {
    /// The name of its node.
    pub name: String,
    /// Why it lacks the change.
    pub cause: LagCause,
    /// How long a silent host has not answered, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_seconds: Option<u64>,
}

/// Why a host does not enforce a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LagCause {
    /// The host has no connection to the cluster.
    Silent,
    /// The host is connected, and has not reported the change yet.
    Behind,
    /// Its kernel has refused the rules.
    Failing,
    /// It has the change, but cannot enforce one of its objects. Only a query with `after` gets this cause.
    Refuses,
    /// An operator has opened the host with `disarm`.
    Disarmed,
    /// Its node runs with `--no-enforce`.
    Disabled,
    /// The history guard keeps the last rules of the host.
    KeepsRules,
    /// Its version does not support the feature level of the cluster.
    TooOld,
    /// Two machines claim to be the host, and its report speaks for only one of them.
    Contested,
    /// There is no report, for example without a leader. A cause of a later version has this value too.
    #[serde(other)]
    Unknown,
}

impl LagCause {
    /// Whether the host may enforce the change in a moment, so that a short wait is worthwhile.
    pub fn may_end_soon(self) -> bool {
        // A failure can be that of an earlier change, which this one repairs.
        matches!(self, LagCause::Behind | LagCause::Failing | LagCause::Unknown)
    }
}
