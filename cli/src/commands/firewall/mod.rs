//! The everyday firewall commands, which need no YAML manifest.
//!
//! [`protect`], [`rule`], [`nat`] and [`block`] turn their arguments into a *Command*: an API request (`CommandSpec`) that says what the
//! user has typed, such as `allow 443/tcp`. [`send`] sends it, and the node's planner turns it into objects and stores them.
//!
//! [`status`] shows the open ports of a host, and [`report`] those of all hosts for an audit. [`list`] reads lists of addresses, and
//! [`import`] another firewall. [`rules_file`] has `export` and `sync`. [`services`] lists the names of ports.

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
