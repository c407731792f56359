//! Traces real packets through all nftables tables of this host.
//!
//! `rules` has the chains that set `nftrace`. The kernel then reports each rule that such a packet matches. `recorder` collects
//! these events by packet, and `steps` translates chains and comments back into policies and their rules.
//! `reconciler::live_trace` begins and ends a trace.

mod recorder;
pub(crate) mod rules;
pub(crate) mod steps;

pub use recorder::Recorder;
pub use rules::add_rules;
pub use steps::Enforced;
