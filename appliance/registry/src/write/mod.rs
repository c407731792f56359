//! Writes.

pub mod admission;
pub mod change_cause;
pub mod deletion;
pub mod dependents;
pub mod finalizers;
pub mod incoming;
pub mod proposal;
pub mod required_trial;
pub mod test_check;
pub mod tested_write;
pub mod transaction;
pub mod trial;
pub mod trial_expiry;
pub mod update;
pub mod write_request;
