//! The tests that need the Go, Python or Rust client, the current `kubectl`, or an old version of the product.
//!
//! No test outside of this folder needs them, so `--skip interop::` runs without these programs. Tests that need
//! another release than the newest are ignored, because CI does not build it.

mod clients;
mod everyday;
mod gateway;
mod handover;
mod installation;
mod kubectl;
mod mixed_ctl;
mod quiet_trial;
mod upgrade;
mod wrong_clock;
