//! The commands that need no manifest. [`protect`], [`rule`], [`nat`] and [`block`] turn their arguments into a Command, and [`send`]
//! lets the node plan and write it. For a node that is too old for that, [`released`] runs the same planner here, on a [`remote_source`].
//!
//! [`status`] only reads. [`list`] reads what the user has downloaded, and [`import`] another firewall.
//! [`rules_file`] has `export` and `sync`, and [`report`] lists the open ports of all hosts for an audit.
//! [`services`] lists the names of ports.

mod address_status;
pub(crate) mod block;
pub(crate) mod cluster_access;
mod exposure;
pub(crate) mod flows;
pub(crate) mod import;
pub(crate) mod instead_of;
pub(crate) mod list;
mod misplaced_words;
mod name_check;
pub(crate) mod nat;
mod past_docker;
mod port_status;
mod post;
mod profile_rules;
pub(crate) mod protect;
mod queue;
mod random_ports;
mod released;
pub(crate) mod remote_source;
pub(crate) mod report;
pub(crate) mod rule;
pub(crate) mod rules_file;
pub(super) mod send;
pub(crate) mod services;
pub(crate) mod status;
mod stray_ports;
pub(crate) mod suggest;
pub(crate) mod unused;
