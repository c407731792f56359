//! What a change of policy does to connections: to those that are open, and to the next login of the operator.
//!
//! A host accepts the packets of an open connection under any policy. A *denied connection* is one that could not be opened again. `ctl
//! diff --impact` lists such connections before a change, and `--sever` ends them after it. The member with the request sends one of the
//! [`messages`] to all nodes. On each of them, [`local`] waits for the policy, and [`denied`] evaluates the connections of the kernel.
//!
//! [`login`] finds out whether a change cuts off its author, whose SSH session can depend on a [`tunnel`]. It asks `fleet_logins` about the
//! other hosts, which the author reaches on one of several `ways_in`. `login_cause` says why a login fails.

pub mod after_repair;
pub mod blocked;
pub(crate) mod changed_host;
pub mod denied;
mod fleet_logins;
pub mod local;
pub mod login;
pub mod login_access;
mod login_cause;
#[cfg(test)]
mod login_tests;
pub mod messages;
pub mod tunnel;
mod ways_in;
