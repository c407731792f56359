//! Sends real packets through a ruleset, thousands in a second.
//!
//! ```text
//!  outside: eth0 ─┐                                             ┌─ last rule at input or postrouting ─► log
//!           eth1 ─┼─► host: first rule ─► appliance table, NAT ─┤
//!           cali1 ┘                                             └─ dropped: no log
//! ```
//!
//! `host` has the network namespaces. `frame` writes and reads packets, and `log` receives those that have passed. The
//! IP header has the number of each packet, which no rule changes.

mod comparison;
mod enforce;
mod extensions;
mod frame;
mod host;
mod large_sets;
mod live_trace;
mod log;
mod random_packets;
mod random_policy;
mod recorded_verdicts;
mod reduction;
mod saved_lists;
mod traces;
