//! Trials: changes of policy that all hosts enforce for a limited time, and that are stored only after a confirmation.
//!
//! ```text
//!   api/trials ──► api/registry/trial ──► store ──► enforce/trial_events ──► dataplane
//!       ▲                  ▲                                                     │ report
//!       │                  └── expiry (leader)                                   ▼
//!       └──────────────────────── in_force ◄─────────────────────────────────────┘
//! ```
//!
//! A `Trial` object has the change. While it is open, the record [`open_trial`] names it, and there can be no other one. The return to
//! the stored policy needs no write: the kernel of each host does it. [`expiry`] only updates the records afterwards.
//! [`in_force`] knows since when this host enforces a trial, because older connections cannot confirm it.

pub mod in_force;
pub mod tcp_connections;
