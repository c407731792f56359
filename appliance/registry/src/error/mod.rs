//! `ApiError`, the error of every read and write in the registry. It wraps the Kubernetes `Status` that the client receives.
//!
//! 503 means that nothing was done, and clients retry such a request automatically. A write that may still take effect
//! gets 504, never 503.

pub(crate) mod of_cluster;

use appliance_consensus::{ProposeError, ReadError};
use appliance_resources::{FailureCause, Message, Reason, Status, StatusCause};
use appliance_storage::{Compacted, Fatal};

/// Seconds until a client should retry: about the length of an election.
pub const RETRY_SECONDS: u32 = 1;

/// The error of a request.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError(Box<Status>);

impl ApiError {
    pub fn new(code: u16, reason: Option<Reason>, message: impl Into<Message>) -> ApiError {
        Status { reason, ..Status::failure(code, Reason::Unknown, message) }.into()
    }

    pub fn into_status(self) -> Status {
        *self.0
    }

    pub fn status(&self) -> &Status {
        &self.0
    }

    pub fn is_not_found(&self) -> bool {
        self.0.reason == Some(Reason::NotFound)
    }

    /// Whether nothing was done, and a retry may succeed.
    pub fn is_temporary(&self) -> bool {
        [429, 503].contains(&self.0.code)
    }

    /// Whether the node cannot serve the request now, whatever the objects are.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.0.code == 503
    }

    pub fn is_already_exists(&self) -> bool {
        self.0.reason == Some(Reason::AlreadyExists)
    }
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for ApiError {}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        ApiError(Box::new(status))
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> ApiError {
        match error {
            ProposeError::NoLeader => Status::no_quorum(error.to_string(), RETRY_SECONDS).into(),
            ProposeError::Busy | ProposeError::Removed | ProposeError::FilesLost | ProposeError::Stopped => {
                unavailable(error).into()
            }
            ProposeError::Uncertain => Status::timeout(error).into(),
            ProposeError::TooLarge { size, limit } => Status::too_large(format!(
                "limit is {limit} bytes after compression, the write has {size}; write fewer objects at once"
            ))
            .into(),
            ProposeError::Invalid { reason } => Status::bad_request(reason).into(),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        match error {
            ReadError::NoLeader => {
                let why = Message::from("this member reaches no quorum, ")
                    .then("so it cannot confirm that its data is up to date. To read its own copy: ")
                    .ctl("get --stale")
                    .then(", or resourceVersion=0 in a request");
                Status::no_quorum(why, RETRY_SECONDS).into()
            }
            error => unavailable(error).into(),
        }
    }
}

impl From<Fatal> for ApiError {
    fn from(error: Fatal) -> ApiError {
        Status::internal(error).into()
    }
}

impl From<Compacted> for ApiError {
    fn from(error: Compacted) -> ApiError {
        expired(error.after.0, error.compacted.0).into()
    }
}

/// The status 503: nothing was done. After an election, or at another member, the request may succeed.
pub fn unavailable(why: impl std::fmt::Display) -> Status {
    Status::unavailable(why.to_string(), RETRY_SECONDS)
}

/// The requested revision is older than the stored history, which begins at `oldest`.
pub fn expired(asked: u64, oldest: u64) -> Status {
    Status::expired(format!("too old resource version: {asked} ({oldest})"))
}

/// A watch has waited too long for the revision after which it starts.
pub fn expired_future(asked: u64, current: u64) -> Status {
    Status::expired(format!("too large resource version: {asked}, current: {current}"))
}

/// The requested revision has not happened yet, or has not reached this node.
pub fn too_new(asked: u64, current: u64) -> Status {
    let message = format!("Too large resource version: {asked}, current: {current}");
    let mut status = Status::timeout(&message).with_cause(FailureCause::ResourceVersionTooLarge);
    let details = status.details.get_or_insert_default();
    details.retry_after_seconds = Some(RETRY_SECONDS);
    details.causes =
        vec![StatusCause { reason: "ResourceVersionTooLarge".to_owned(), message, field: String::new() }];
    status
}
