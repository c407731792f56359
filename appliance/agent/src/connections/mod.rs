//! The open connections that a policy denies: those that could not be opened again.
//!
//! A host accepts the packets of an open connection under any policy. `ctl diff --impact` lists such connections before a change,
//! and `--sever` ends them after it. The member with the request sends one of the [`messages`] to all nodes. On each of them,
//! [`local`] waits for the policy, and [`denied`] evaluates the connections of the kernel.
//!
//! [`login`] finds out whether a change cuts off its author, whose SSH session can depend on a [`tunnel`].

pub mod after_repair;
pub mod blocked;
pub(crate) mod denied;
pub mod local;
pub mod login;
pub mod messages;
pub mod tunnel;
