//! A line that the user pastes into a shell. Its comment is a separate value, because a terminal must not wrap a comment.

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
