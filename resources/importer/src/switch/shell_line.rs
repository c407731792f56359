//! One line of the commands that an import prints, for example to switch the other firewall off. The user pastes these lines into a shell.
//!
//! The comment is kept apart from the command, so that the printer can avoid wrapping it: the shell would run the wrapped part.

use appliance_resources::Message;

/// A command, a comment or both. A comment is given without its `#`.
#[derive(Debug, PartialEq, Eq)]
pub enum ShellLine {
    /// A command alone.
    Command(String),
    /// A command, and the comment after it.
    Commented(Message, String),
    /// A comment alone.
    Comment(String),
}

impl ShellLine {
    /// The whole line.
    pub fn text(&self) -> Message {
        match self {
            ShellLine::Command(command) => command.into(),
            ShellLine::Commented(command, comment) => command.clone().then("  # ").then(comment),
            ShellLine::Comment(comment) => Message::from("# ").then(comment),
        }
    }
}
