//! The policy of the store in the form that the evaluator needs, also with changes that are not stored.
//!
//! Traces, PolicyTests, impacts and the records of traffic all begin here. [`prepared`] reads the policy, [`host_policy`] reads
//! the part for this host, and [`cache`] owns the copies of both. [`changes`] reads a change from a request or a write, and
//! [`test_runs`] finds the tests that it breaks.
//! [`set_budget`] refuses a change whose network sets and selectors need too much memory, and [`set_bound`] spares it most
//! calculations.

pub mod cache;
pub mod changes;
pub mod host_policy;
pub mod prepared;
mod set_bound;
pub(crate) mod set_budget;
pub(crate) mod test_runs;
#[cfg(test)]
mod tests;
