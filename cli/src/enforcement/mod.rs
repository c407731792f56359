//! Finds out what the hosts enforce, according to their own reports.
//!
//! `node_reports` reads the reports, and `wait` implements `--wait`: it polls until all hosts enforce a revision. `tick` makes the short
//! check after a write without `--wait`, which decides whether the result gets its tick (✓).

pub(crate) mod node_reports;
pub(crate) mod tick;
pub(crate) mod wait;
