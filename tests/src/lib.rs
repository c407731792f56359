//! Tools for end-to-end tests: hosts in network namespaces, real `appliance` processes and real packets.
//!
//! A test has a [`netns::Lan`] with hosts, runs a [`node::Node`] on some of them, applies manifests with [`ctl`], and
//! checks which [`packets`] arrive. The tools never touch the firewall of the root namespace, and remove everything
//! they create. The benchmarks use them too.
//!
//! Tests do not sleep for a guessed time, but use [`eventually`]. They do not skip silently either: without root, `nft`
//! or `ip`, [`prerequisites::check`] panics.

pub mod api;
pub mod certificates;
pub mod chaos;
pub mod clocks;
pub mod closed_port;
pub mod cluster;
pub mod containers;
pub mod ctl;
pub mod damage;
pub mod delivery;
pub mod dns;
pub mod enforcement;
pub mod eventually;
pub mod h2;
pub mod history;
pub mod idle_watches;
pub mod kubectl;
pub mod log_lines;
pub mod manual;
pub mod netem;
pub mod netns;
pub mod node;
pub mod node_timing;
pub mod other_firewalls;
pub mod packet_checks;
pub mod packets;
pub mod prerequisites;
pub mod process;
pub mod records;
pub mod replicas;
pub mod rng;
pub mod router;
pub mod sets;
pub mod slow_disk;
pub mod snapshots;
pub mod stop_on_drop;
pub mod testbed;
pub mod tmpfs;
pub mod tree;
pub mod trials;
pub mod typical_hosts;
pub mod units;
pub mod workloads;
pub mod writers;
