//! Disarm: the record of the last use of `appliance disarm`, which opens a host for a limited time in an emergency, or of `appliance arm`,
//! which closes it again. Each host writes its own object. This kind is not from Calico.

use super::{
    Definition,
    definition::{APPLIANCE, Cell, KindInfo, NAME, Writers, always, wide},
    kind,
};
use crate::schema::object;

kind! {
    /// The last time that an administrator opened a host in an emergency, or closed it again. It has the name of the node, which
    /// writes it.
    Disarm {
        /// Who did it, when, and why.
        spec: DisarmSpec,
    }
}

impl Definition for Disarm {
    const INFO: KindInfo = KindInfo {
        name: "Disarm",
        plural: "disarms",
        group: &APPLIANCE,
        writers: Writers::Nodes,
        kubectl_columns: &[
            always("Command", Cell::Value("/spec/command")),
            always("Time", Cell::Value("/spec/time")),
            always("Until", Cell::Value("/spec/until")),
            always("Login", Cell::Value("/spec/login")),
            always("Reason", Cell::Value("/spec/reason")),
        ],
        ctl_columns: &[
            NAME,
            always("COMMAND", Cell::Value("/spec/command")),
            always("TIME", Cell::Value("/spec/time")),
            always("UNTIL", Cell::Value("/spec/until")),
            always("LOGIN", Cell::Value("/spec/login")),
            always("REASON", Cell::Value("/spec/reason")),
            wide("SSH", Cell::Value("/spec/ssh")),
            wide("TERMINAL", Cell::Value("/spec/terminal")),
        ],
        ..KindInfo::DEFAULT
    };
}

object! {
    /// Who did it, when, and why.
    #[derive(Eq)]
    pub struct DisarmSpec {
        /// When the command ran, by the clock of the host.
        "time" => time: String,
        /// disarm, arm, or a command of ctl with --local.
        "command" => command: String,
        /// When the kernel closes the host again.
        "until" => until: Option<String>,
        /// The user who logged in.
        "login" => login: String,
        /// The terminal of the user.
        "terminal" => terminal: String,
        /// The SSH connection: address and port of the client, then those of the server.
        "ssh" => ssh: String,
        /// The reason that the user gave.
        "reason" => reason: String,
    }
}
