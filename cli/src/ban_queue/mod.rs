//! The queue of `block --queue` and `unblock --queue`, for programs that can neither wait nor retry, such as fail2ban.
//!
//! `ctl` appends the command to a `file` beside the socket, which needs neither a running node nor a quorum. The node runs
//! `sender`, which is an ordinary client of that socket. So a queued command meets the same checks as any other.

pub(crate) mod file;
pub(crate) mod sender;
