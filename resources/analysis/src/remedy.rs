//! A *remedy* is a command that would admit a denied connection, such as `allow 443/tcp --from 10.0.0.7`. The API sends remedies to the
//! client as suggestions. This file has only the types, and [`crate::traffic::Adviser`] finds and tests the commands.

use appliance_planner::rule_command::RuleCommand;
use appliance_resources::Message;
use appliance_resources::command::RuleSpec;
use serde::{Deserialize, Serialize};

/// A command, and what it does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Remedy {
    /// What the command does.
    pub kind: RemedyKind,
    /// The words after `appliance`, quoted for the shell.
    pub command: String,
    /// The rule that an `Allow` adds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<Box<RuleSpec>>,
    /// The other commands that the connection needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further: Vec<Remedy>,
}

/// What a remedy does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemedyKind {
    /// It adds a rule for just this client and port.
    Allow,
    /// It removes a `deny`. That can open much more.
    RemoveDeny,
    /// It gives a `deny` one more exception, for just this peer.
    AddException,
    /// It ends a block.
    Unblock,
    /// It adds the port forward or the masquerading that a trial removes.
    RestoreNat,
    /// A kind of remedy that only a later version knows.
    #[serde(other)]
    Other,
}

impl Remedy {
    pub(crate) fn new(kind: RemedyKind, command: String) -> Remedy {
        Remedy { kind, command, rule: None, further: Vec::new() }
    }

    /// The command that adds a rule.
    pub fn allow(rule: RuleSpec) -> Remedy {
        let command = RuleCommand::Allow(rule.clone()).to_string();
        Remedy { rule: Some(Box::new(rule)), ..Remedy::new(RemedyKind::Allow, command) }
    }

    /// This command, and then the further ones.
    pub fn commands(&self) -> impl Iterator<Item = &Remedy> {
        std::iter::once(self).chain(&self.further)
    }

    /// The whole command line.
    pub fn command_line(&self) -> String {
        Message::default().ctl(&self.command).to_string()
    }
}
