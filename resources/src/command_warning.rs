//! The warnings in the result of a command, each with its cause as data.

use crate::Message;
use crate::schema::{object, string_enum};

/// Upper limit for the warnings with the same reason, so that they do not hide the warnings with other reasons.
const WARNINGS_MAX: usize = 16;

object! {
    /// A warning.
    pub struct CommandWarning {
        /// The cause, for programs. Later versions can have more.
        "reason" => reason: WarningReason,
        /// The cause and the remedy, for people.
        "message" => message: String,
        /// The same text, with its commands and hints as separate parts.
        "parts" => parts: Message,
        /// True if the plan of the change has the same facts, so that a client can omit the warning beside it.
        "inPlan" => is_in_plan: bool,
        /// True if the same command with pastDocker would remove the cause.
        "needsPastDocker" => needs_past_docker: bool,
    }
}

string_enum! {
    /// The cause of a warning.
    #[derive(Default)]
    pub enum WarningReason {
        /// A host is not protected, is observed or disarmed, or has an interface or an IP version that the command does not cover.
        NotEnforced,
        /// No host has the labels of a rule.
        NoMatch,
        /// Another rule or a block decides first.
        Overridden,
        /// Another rule has the effect of a removed one.
        OtherRuleRemains,
        /// Another block has an address of an unblock.
        StillBlocked,
        /// No rule closes SSH, another failsafe port or a port of the cluster.
        AlwaysOpen,
        /// The command opens more than its author may expect.
        OpensMore,
        /// The command can keep users or other hosts from connecting.
        ClosesMore,
        /// Something stays that its author may expect to change.
        Kept,
        /// A client that can reach SSH now cannot reach it afterwards.
        NarrowsSsh,
        /// The change closes SSH for its author, or the tunnel that carries the SSH session.
        CutsOffOperator,
        /// The default of protect denies connections that a host forwards now. The command needs a choice.
        ClosesForwarding,
        /// Something that a user has set is lost.
        Replaced,
        /// A list omits some of its addresses.
        LeftOut,
        /// Another firewall of the host can drop what the rule allows.
        OtherFirewall,
        /// The change was too large for the comparison of the verdicts before and after it.
        NotChecked,
        /// A PolicyTest fails.
        TestFails,
        /// Any other cause.
        #[default]
        #[serde(other)]
        Other,
    } or Default
}

impl CommandWarning {
    /// Creates a warning with both forms of its text: the parts, and the plain text for other clients of the API.
    pub fn new(reason: WarningReason, message: impl Into<Message>) -> CommandWarning {
        let parts = message.into();
        CommandWarning { reason, message: parts.to_string(), parts, ..CommandWarning::default() }
    }

    /// Adds the warning to a list, unless the list has it already, or has too many with its reason.
    pub fn add_to(mut self, warnings: &mut Vec<CommandWarning>) {
        let count = warnings.iter().filter(|known| known.reason == self.reason).count();
        if count > WARNINGS_MAX
            || warnings.iter().any(|known| known.reason == self.reason && known.message == self.message)
        {
            return;
        }

        if count == WARNINGS_MAX {
            self = CommandWarning::new(
                self.reason,
                self.text().then(" (further warnings of this kind are left out)"),
            );
        }
        warnings.push(self);
    }

    /// What a printer shows.
    pub fn text(&self) -> Message {
        Message::received(&self.parts, &self.message)
    }
}
