//! How a command ends: with an exit status, or with an error.

use appliance_resources::{FailureCause, Message};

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
    /// No member answers during a trial. Each node reverts the change by itself.
    NoAnswer,
}

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct CommandError {
    pub(crate) message: Message,
    pub(crate) cause: FailureCause,
}

impl CommandError {
    /// Replaces the error about a lost quorum by one that names the flag `--stale` of this command.
    pub(crate) fn advising_stale(self, command: &str) -> CommandError {
        if self.cause != FailureCause::NoQuorum {
            return self;
        }

        let message =
            Message::from("this host reaches no quorum, so it cannot confirm that its data is up to date. ")
                .then("To read its own copy: ")
                .ctl(format!("{command} --stale"));
        CommandError { message, ..self }
    }

    /// Puts a text before the message.
    pub(crate) fn context(mut self, start: impl Into<Message>) -> CommandError {
        self.message = start.into().then(self.message);
        self
    }

    /// Appends a text to the message.
    pub(crate) fn then(mut self, end: impl Into<Message>) -> CommandError {
        self.message += end;
        self
    }
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> CommandError {
        CommandError { message: error.message(), cause: error.cause() }
    }
}

impl From<Message> for CommandError {
    fn from(message: Message) -> CommandError {
        CommandError { message, cause: FailureCause::Other }
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> CommandError {
        Message::from(text).into()
    }
}

impl From<&str> for CommandError {
    fn from(text: &str) -> CommandError {
        Message::from(text).into()
    }
}

impl From<CommandError> for ClientError {
    fn from(error: CommandError) -> ClientError {
        ClientError::Local(error.message)
    }
}
