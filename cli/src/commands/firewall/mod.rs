//! The commands that need no manifest. [`protect`], [`rule`], [`nat`] and [`block`] turn their arguments into a Command, and [`send`]
//! lets the node plan and write it. For a node that is too old for that, [`older_node`] runs the same planner here, on a [`remote_source`].
//!
//! [`status`] only reads. [`list`] reads what the user has downloaded, and [`import`] another firewall.
//! [`rules_file`] has `export` and `sync`, and [`report`] lists the open ports of all hosts for an audit.
//! [`services`] lists the names of ports.

mod address_status;
pub(super) mod block;
pub(super) mod cluster_access;
mod exposure;
pub(super) mod flows;
pub(super) mod import;
pub(super) mod instead_of;
pub(super) mod list;
mod misplaced_words;
mod name_check;
pub(super) mod nat;
mod older_node;
mod past_docker;
mod port_status;
mod post;
mod profile_rules;
pub(super) mod protect;
mod queue;
mod random_ports;
pub(super) mod remote_source;
pub(super) mod report;
pub(super) mod rule;
pub(super) mod rules_file;
pub(super) mod send;
pub(super) mod services;
pub(super) mod status;
mod stray_ports;
pub(super) mod suggest;
pub(super) mod unused;
