//! Reads facts about this host from the kernel and from its files: interfaces, routes, sockets, and the firewall rules of other programs.
//! This crate contains no policy.
//!
//! * [`interfaces`] follows the interfaces with their addresses, and [`routes`] asks which of them leads to an address.
//! * [`network`] puts the interfaces, the routes, the resolvers and the [`nat`] rules of other programs into one description.
//! * [`sockets`] and [`listeners`] find the connections, and what waits for packets.
//! * [`forwarding`] and [`past_docker`] make the changes that forwarded connections need outside of our table.
//! * [`netlink`] and [`nf_tables`] talk to the kernel. The dataplane uses them too, for its own table.
//! * [`legacy_tables`] names the tables of iptables-legacy, which nf_tables does not have, and `iptables` runs the programs for them.
//!
//! Netlink reads the network namespace of the calling thread, and `/proc/net` that of the process's main thread.

pub mod forwarding;
pub mod interfaces;
mod iptables;
pub mod legacy_tables;
pub mod listeners;
pub mod nat;
pub mod netlink;
pub mod network;
pub mod nf_tables;
pub mod past_docker;
pub mod routes;
pub mod sockets;
