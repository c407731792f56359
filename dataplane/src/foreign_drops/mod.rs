//! Notices that other tables drop the first packets of connections, and finds the rule.
//!
//! A *span* is a range of priorities at one hook that contains the base chains of other tables. For example, the chain INPUT of
//! iptables has the priority 0, so its span reaches from -1 to 1 at the hook `input`. A packet that passes our chain at -1 but
//! never reaches our chain at 1 was dropped by iptables.
//!
//! Each base chain slows all packets down, so the node adds its chains only for a while, in steps:
//!
//! ```text
//!  survey ──► spans in which other tables can drop
//!               │ their own counters, or the `ip_statistics`, say that packets get lost
//!               ▼
//!  rules  ──► count the first packets before and after the span
//!               │ the counters differ
//!               ▼
//!  rules  ──► trace samples for some seconds ──► follower ──► FirstPacket
//! ```
//!
//! The `observer` reads the kernel, the `schedule` chooses the step, and `reconciler::foreign_drops` changes the table. While all
//! drops are harmless, such as bans, `attention` keeps the chains out of the table for most of the time.
//! `docs/design/nftables.md` has the measurements.

mod attention;
mod first_packet;
mod follower;
mod gauge;
mod ip_statistics;
pub(crate) mod observer;
mod queues;
pub(crate) mod rules;
pub(crate) mod schedule;
mod span;
mod survey;
mod tracer;

pub use first_packet::{Fate, FirstPacket};

pub use crate::nft::netlink::other_rules::OtherRules;
