//! The commands that need no manifest. Each turns its arguments into ordinary objects, and [`plan`] writes them in one revision.
//!
//! | command | objects |
//! |---|---|
//! | [`protect`] | a HostEndpoint `*`, a FelixConfiguration and two shared policies (`appliance_resources::protection`) |
//! | `allow`, `deny` ([`rule`]) | a GlobalNetworkPolicy for each port. Its name follows from the rule, so a repetition finds it |
//! | [`block`] | a GlobalNetworkSet for each address (`appliance_resources::block`), or some for a [`list`] |
//!
//! [`status`] only reads, and [`rule_table`] prints its rules. [`ports`], [`peers`] and [`list_file`] parse what the user has typed or downloaded.

pub(super) mod block;
pub(super) mod flows;
mod list;
pub(crate) mod list_file;
mod peers;
mod plan;
mod ports;
pub(super) mod protect;
pub(super) mod rule;
pub(super) mod rule_id;
mod rule_table;
mod rule_warnings;
pub(super) mod status;
mod stored;
pub(super) mod suggest;
pub(super) mod unused;
