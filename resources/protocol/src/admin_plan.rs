//! The request and response of `POST /cluster/plans`. They preview what a command for the cluster would open and close. Such a command,
//! like a join or the removal of a member, changes the rules of hosts without being a write of rules.

use appliance_resources::command::CommandWarning;
use serde::{Deserialize, Serialize};

use crate::members::Switch;
use crate::path;
use crate::queries::login_check::LoginCheck;
use crate::queries::plan::Plan;
use crate::request::post;

/// The request of `POST /cluster/plans`, which changes nothing.
#[derive(Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "camelCase", deny_unknown_fields)]
pub enum AdminChange {
    /// The node joins another cluster.
    Join(Switch),
    /// The node leaves its cluster.
    Leave {
        /// Whether its host accepts all traffic afterwards.
        open: bool,
    },
    /// Members are removed. Their hosts keep their last rules.
    Remove {
        /// Their names or ids.
        hosts: Vec<String>,
        /// Whether their own objects are deleted too.
        purge: bool,
    },
    /// A stolen member is removed, and the hosts that it has admitted are restricted.
    RemoveStolen {
        /// Its name or id.
        host: String,
    },
    /// A member is removed, so that another host can get its name.
    Replace {
        /// That name.
        host: String,
        /// The fingerprint of the other host.
        fingerprint: String,
    },
    /// A member is restricted, so only the address from which it connects counts as its own.
    Restrict {
        /// Its name or id.
        host: String,
    },
    /// A member is trusted again, so all its addresses count as its own.
    Unrestrict {
        /// Its name or id.
        host: String,
    },
    /// The hosts that keep their last rules follow the cluster again.
    Resume,
    /// The node continues alone as a new cluster.
    Recover,
}

post!(Query, path::PLANS, AdminChange => AdminPlan);

/// What such a command does. All parts come from the same policies before and after it.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AdminPlan {
    /// What opens and closes, and for whom.
    pub plan: Plan,
    /// Whether the operator can still log in.
    pub logins: LoginCheck,
    /// What the plan does not show, such as the hosts whose rules are not known.
    pub warnings: Vec<CommandWarning>,
    /// Whether the plan covers each host whose rules change.
    pub is_complete: bool,
}

impl AdminPlan {
    /// The plan of a command that changes no rule, for example because it will be refused.
    pub fn nothing() -> AdminPlan {
        AdminPlan { logins: LoginCheck::safe(), is_complete: true, ..AdminPlan::default() }
    }
}
