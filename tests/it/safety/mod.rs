//! What protects an operator from a wrong change: trials, traces, impact, PolicyTests, history and disarm.

mod disarm;
mod history;
mod history_limits;
mod impact;
mod live_trace;
mod plan;
mod policy_tests;
mod quiet_trials;
mod trace;
mod trace_routed;
mod trial_confirmations;
mod trial_faults;
mod trials;
