//! What this host knows about the trial that it enforces. A *trial* is a change of policy that reverts unless an operator confirms it.
//!
//! The registry stores a trial, and `enforce` passes it to the dataplane. The kernel returns to the stored policy by itself, without a
//! write. [`in_force`] tracks since when this host enforces the trial, because a TCP connection from before that time cannot confirm it.

pub mod in_force;
