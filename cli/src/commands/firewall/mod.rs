//! The commands that need no manifest. [`protect`], [`rule`] and [`block`] turn their arguments into a Command, and [`send`] lets the
//! node plan and write it. For a node that is too old for that, [`older_node`] runs the same planner here, on a [`remote_source`].
//!
//! [`status`] only reads, and [`rule_table`] prints its rules. [`list`] reads what the user has downloaded, and [`import`] another firewall.
//! [`rules_file`] has `export` and `sync`, and [`report`] lists the open ports of all hosts for an audit.

mod address_status;
pub(super) mod block;
pub(super) mod flows;
pub(super) mod import;
pub(super) mod list;
mod list_ages;
mod name_check;
mod older_node;
mod preview;
pub(super) mod protect;
mod queue;
pub(super) mod remote_source;
pub(super) mod report;
pub(super) mod rule;
mod rule_table;
pub(super) mod rules_file;
pub(super) mod send;
mod service_lines;
pub(super) mod status;
mod stored;
pub(super) mod suggest;
pub(super) mod unused;
