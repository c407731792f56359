//! Tests of the registry through HTTP, for behaviour that all verbs share.

mod commands;
mod finalizers;
mod guards;
mod required_trial;
mod retries;
mod set_budget;
mod sizes;
mod warnings;
