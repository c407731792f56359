//! The responses below `/apis/appliance/`, with one module for each query.

pub mod exposure;
pub mod impact;
pub mod login_check;
pub mod plan;
pub mod rule_usage;
pub mod test_run;
pub mod trace;
pub mod traffic;
