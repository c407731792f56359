//! The command that a trace or a flow advises for a denied connection.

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
}

/// What a remedy does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemedyKind {
    /// It adds a rule for just this client and port.
    Allow,
    /// It removes a `deny`. That can open much more, or nothing.
    RemoveDeny,
    /// It ends a block.
    Unblock,
    /// A remedy of a later version.
    #[serde(other)]
    Other,
}

impl Remedy {
    pub(crate) fn new(kind: RemedyKind, command: String) -> Remedy {
        Remedy { kind, command, rule: None }
    }

    pub(crate) fn allow(rule: RuleSpec) -> Remedy {
        let command = RuleCommand::Allow(rule.clone()).to_string();
        Remedy { kind: RemedyKind::Allow, command, rule: Some(Box::new(rule)) }
    }

    /// The command as scripts and older clients get it.
    pub(crate) fn released_text(&self) -> String {
        Message::default().ctl(&self.command).to_string()
    }
}
