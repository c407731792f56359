//! Every command changes the rules of a host through this module.
//!
//! ```text
//!   command ──► gate ──► a direct write, a trial, a question or a refusal
//!                │                          │
//!   the node compares the policy            ▼
//!   before and after the change          Checked ──► writer, transaction, the client's writes
//! ```
//!
//! Each function that sends a [`change`] needs a [`gate::Checked`], which only the [`gate`] can make. [`writer`] changes single objects, and
//! [`transaction`] many in one revision. [`plan`] asks what a change opens and closes, and [`forecast`] which of its objects the node
//! will accept.

pub(crate) mod change;
pub(crate) mod forecast;
pub(crate) mod gate;
pub(crate) mod held_warnings;
pub(crate) mod plan;
pub(crate) mod transaction;
pub(crate) mod writer;
