//! The trial that this host enforces: a change of policy for a limited time, which is stored only after a confirmation.
//!
//! The registry stores a trial, and `enforce` passes it to the dataplane. The return to the stored policy needs no write: the kernel
//! does it. [`in_force`] knows since when this host enforces the trial, because older TCP connections cannot confirm it.

pub mod in_force;
