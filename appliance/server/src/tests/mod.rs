//! Tests of the registry through HTTP, for behaviour that all verbs share.

mod finalizers;
mod required_trial;
mod retries;
mod set_budget;
mod sizes;
mod warnings;
