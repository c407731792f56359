//! Reads from the kernel which traffic our rules have met: [`Samples`] of packets, and the [`Counters`] of the rules. [`RuleNames`] finds
//! the policy to which a kernel rule belongs.

mod rule_names;

pub use self::rule_names::{RuleNames, rule_id};
pub use crate::nft::netlink::counters::{Count, Counters};
pub use crate::nft::netlink::samples::{Sample, Samples};
