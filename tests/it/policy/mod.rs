//! The traffic that a policy allows, with real packets.

mod calico_examples;
mod calico_import;
mod cases;
mod endpoints;
mod interfaces;
mod keeps_network;
mod last_ruleset;
mod limits;
mod long_lists;
mod pre_dnat;
mod published_ports;
mod routed;
mod rules;
mod sizes;
mod staged;
mod stays_closed;
mod tiers;
mod untracked;
mod warnings;
mod workloads;
