//! The queue of `block --queue` and `unblock --queue`, for programs that can neither wait nor retry, such as fail2ban.
//!
//! `ctl` appends the command to a file beside the socket (`file`), which needs neither a running node nor a quorum. A task of the node
//! reads the file, and sends each command as an ordinary request to that socket (`request`). So a queued command meets the same checks as
//! any other.

mod file;
mod request;

pub use self::file::{Entry, Queue};
pub use self::request::{SendError, send};
