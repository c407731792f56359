//! Judges what the user is shown: the [`table`] of each host, the [`plan`] of a command, and the [`advice`] of a trace.
//!
//! These cost more than a command, so only the steps `preview` and `trace` ask for them.

pub(crate) mod advice;
pub(crate) mod plan;
mod reason;
pub(crate) mod situations;
pub(crate) mod table;
