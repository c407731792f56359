//! Reads what the rules do: [`Samples`] of packets, and the [`Counters`] of the rules. [`RuleNames`] finds the policy of a rule.

mod rule_names;

pub use self::rule_names::{RuleNames, rule_id};
pub use crate::nft::netlink::counters::{Count, Counters};
pub use crate::nft::netlink::samples::{Sample, Samples};
