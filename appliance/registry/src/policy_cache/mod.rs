//! Caches the stored policy in the form that the evaluator needs. Traces, PolicyTests, impacts and the records of traffic all begin here.
//!
//! | module | job |
//! |---|---|
//! | [`prepared`] | reads the policy of one revision, and applies changes that are not stored |
//! | [`host_policy`] | reads only the part of the policy for this host |
//! | [`other_hosts`] | finds the endpoints of other hosts that this part needs |
//! | [`cache`] | owns the copies of both |
//! | [`changes`] | reads a change from a request or a write |
//! | [`test_runs`] | finds the PolicyTests that a change breaks |
//! | [`set_budget`] | refuses a change whose network sets and selectors need too much memory |
//! | [`set_bound`] | keeps an estimate of that memory, with which most writes need no exact calculation |

pub mod cache;
pub mod changes;
pub mod host_policy;
mod other_hosts;
pub mod prepared;
mod set_bound;
pub(crate) mod set_budget;
pub(crate) mod test_runs;
#[cfg(test)]
mod tests;
