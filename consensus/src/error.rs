//! The errors of the crate: one type for each operation of a member (propose, change the members, read, start), the errors of the log on
//! disk, and the reasons why a member stops.

use std::path::PathBuf;

/// Why a proposed command has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written, because this member has no contact with a leader.
    #[error("this member has no contact with a leader; try again later, or on another member")]
    NoLeader,
    /// Nothing was written. The command may succeed later.
    #[error("too many commands are waiting; try again later")]
    Busy,
    /// The command may or may not take effect. The caller can find out with its request id.
    #[error(
        "the leader changed or the member stopped before the command was committed; it may still take effect"
    )]
    Uncertain,
    /// Nothing was written. The command is too large.
    #[error("command is {size} bytes, the limit is {limit}")]
    TooLarge {
        /// The size in bytes.
        size: usize,
        /// `COMMAND_BYTES_MAX`.
        limit: usize,
    },
    /// Nothing was written. The state machine cannot decode the command.
    #[error("command refused: {reason}")]
    Invalid {
        /// The error of the state machine.
        reason: String,
    },
    /// Nothing was written. This member was removed from its cluster.
    #[error("this member was removed from its cluster; ask another one")]
    Removed,
    /// Nothing was written. The leader would lose the command at its next start.
    #[error(
        "the data directory of the leader was deleted, moved or replaced, so a change would be lost. Do not stop that node. To \
         see how to rescue its data: `appliance cluster check`"
    )]
    FilesLost,
    /// Nothing was written. The member has stopped.
    #[error("this member has stopped")]
    Stopped,
}

/// Why a change of the members or of the leader failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Nothing was changed, because there is no leader.
    #[error("nothing was changed: the cluster has no leader now; try again later")]
    NoLeader,
    /// Nothing was changed. The request may succeed later.
    #[error("nothing was changed: another change of the members is in progress; try again later")]
    Busy,
    /// The change may or may not take effect. It is safe to repeat the request.
    #[error(
        "the change was not confirmed in time and may still take effect; look at the members, then try again"
    )]
    Uncertain,
    /// Nothing was changed. The request is not possible now.
    #[error("nothing was changed: {reason}")]
    Refused {
        /// The reason, and what the operator can do.
        reason: String,
    },
    /// Nothing was changed. This member has stopped or was removed.
    #[error("this member has stopped; ask another one")]
    Stopped,
}

/// Why a linearizable read is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader has answered in time. There may be no quorum.
    #[error("no leader confirmed the read in time")]
    NoLeader,
    /// The read may succeed later.
    #[error("too many reads are waiting; try again later")]
    Busy,
    /// This member was removed from its cluster.
    #[error("this member was removed from its cluster; ask another one")]
    Removed,
    /// The member has stopped.
    #[error("this member has stopped")]
    Stopped,
}

/// Why a member does not start. The texts tell the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error("invalid consensus settings: {0}")]
    Config(String),
    /// The log could not be opened or read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The data directory belongs to another member.
    #[error(
        "{} holds the log of member {found}, but this member is {configured}: members cannot share or copy a data \
         directory; put this member's own log directory back, or remove the data directory and join again", .dir.display()
    )]
    WrongMember {
        /// The log's directory.
        dir: PathBuf,
        /// The member that wrote the log.
        found: u64,
        /// The member that was started.
        configured: u64,
    },
    /// The log belongs to another cluster.
    #[error(
        "{} holds the log of another cluster: put this member's own log directory back, or remove the data directory and \
         join again", .dir.display()
    )]
    WrongCluster {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The state has entries that the log does not have. The end of the log, or all of it, was lost.
    #[error(
        "the state has applied entry {applied}, but the log in {} ends at {last}: entries {}..={applied} are missing; \
         put the log directory back, or restore this member from a snapshot file", .dir.display(), .last + 1
    )]
    LogBehindState {
        /// The log's directory.
        dir: PathBuf,
        /// The last entry in the state.
        applied: u64,
        /// The last entry in the log.
        last: u64,
    },
    /// The state was lost or is old, and the log no longer has the entries that follow it.
    #[error(
        "the state ends at entry {applied}, but the log in {} begins at {first}: entries {}..={} are missing; put back \
         an exported snapshot file that reaches at least entry {}, or restore from a backup",
        .dir.display(), .applied + 1, .first - 1, .first - 1
    )]
    LogCompacted {
        /// The log's directory.
        dir: PathBuf,
        /// The last entry in the state.
        applied: u64,
        /// The first entry in the log.
        first: u64,
    },
    /// The log ends before its own commit index.
    #[error(
        "the log in {} ends at entry {last}, but entry {commit} was committed: entries {}..={commit} are missing; put \
         the log directory back, or restore this member from a snapshot file", .dir.display(), .last + 1
    )]
    LogBehindCommit {
        /// The log's directory.
        dir: PathBuf,
        /// The commit index of the hard state.
        commit: u64,
        /// The last entry in the log.
        last: u64,
    },
    /// The state machine failed to apply the log.
    #[error("cannot apply the log: {0}")]
    State(String),
    /// Raft refused to start.
    #[error("raft refused to start: {0}")]
    Raft(String),
    /// The operating system refused to create a thread.
    #[error("cannot start the raft thread: {0}")]
    Thread(std::io::Error),
}

/// Why a member has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// A caller used [`crate::Raft::stop`].
    #[error("stopped as requested")]
    Requested,
    /// This member's data differs from the other members' data. It must not be used again. The member needs a new copy.
    #[error("the data of this member differs from the other members' data: {detail}")]
    Diverged {
        /// What was compared.
        detail: String,
    },
    /// The disk or the state machine failed. The process must end.
    #[error("{0}")]
    Failed(String),
}

impl From<WalError> for StopReason {
    fn from(error: WalError) -> StopReason {
        StopReason::Failed(error.to_string())
    }
}

/// An error of the log's disk.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The log is damaged or missing, or a new log was requested and one exists already.
    #[error("cannot open the log in {}: {reason}", .dir.display())]
    Open {
        /// The log's directory.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The operating system has refused a call, for example because the disk is full. The log may be valid.
    #[error("cannot use the log in {}: {reason}", .dir.display())]
    System {
        /// The log's directory.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// Existing entries are damaged.
    #[error(
        "cannot read the log in {}: {reason}; put the log directory back as it was, or restore the data directory from a \
         backup", .dir.display()
    )]
    Read {
        /// The log's directory.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// Entries could not be made durable.
    #[error("cannot write the log in {}: {reason}", .dir.display())]
    Write {
        /// The log's directory.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
}
