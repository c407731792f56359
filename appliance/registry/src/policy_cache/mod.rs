//! The policy of the store in the form that the evaluator needs, also with changes that are not stored.
//!
//! Traces, PolicyTests and the impact of a change all begin here. [`prepared`] reads the policy, and [`cache`] keeps it between
//! requests. [`changes`] reads a change from a request or a write, and [`test_runs`] finds the tests that it breaks.
//! [`set_budget`] refuses a change whose network sets and selectors need too much memory.

pub mod cache;
pub mod changes;
pub mod prepared;
pub(crate) mod set_budget;
pub(crate) mod test_runs;
