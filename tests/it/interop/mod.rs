//! The tests that need the Go, Python or Rust client, the current `kubectl`, or an old version of the product.
//!
//! No test outside of this folder needs them, so `--skip interop::` runs without these programs.

mod clients;
mod kubectl;
mod upgrade;
mod wrong_clock;
