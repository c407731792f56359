//! How a command ends: with an exit status, or with an error.

use crate::error::ClientError;

/// The result of a command that has printed its output. `lib.rs` turns it into the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitStatus {
    /// Everything was done.
    Success,
    /// `diff` found a difference.
    Differs,
    /// The policy denies the connection of `trace`.
    Denied,
    /// A case of `test` does not pass.
    TestFailed,
    /// Something failed, and the error has been printed.
    Failure,
    /// A change on trial was not confirmed, and the stored policy is in force.
    NotConfirmed,
    /// No member answers during a trial. All nodes return by themselves.
    NoAnswer,
}

/// The error message of a command that failed.
#[derive(Debug)]
pub(crate) struct CommandError(pub(crate) String);

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> CommandError {
        CommandError(error.to_string())
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> CommandError {
        CommandError(text)
    }
}

impl From<&str> for CommandError {
    fn from(text: &str) -> CommandError {
        CommandError(text.to_string())
    }
}

impl From<CommandError> for ClientError {
    fn from(CommandError(text): CommandError) -> ClientError {
        ClientError::Local(text)
    }
}
