//! One file for each benchmark. `docs/performance.md` and `tests/bench/README.md` have their results.

mod access;
mod api;
mod bans;
mod blocks;
mod cluster;
mod commands;
mod cost;
mod device;
mod edge;
mod fleet;
mod growth;
mod idle;
mod kubernetes;
mod large_sets;
mod leader;
mod long_lists;
mod many_rules;
mod names;
mod nat;
mod other_tables;
mod peers;
mod policies;
mod policy_tests;
mod replicas;
mod scaling;
mod scaling_inputs;
mod start;
mod traffic;

/// The name of a benchmark, and its function, which gets the other arguments.
type Program = (&'static str, fn(&[String]));

/// What `make bench` runs.
pub(crate) const USUAL: &[Program] = &[
    ("peers", peers::run),
    ("kubernetes", kubernetes::run),
    ("many-rules", many_rules::run),
    ("nat", nat::run),
    ("scaling", scaling::run),
    ("growth", growth::run),
    ("start", start::run),
    ("idle", idle::run),
    ("edge", edge::run),
    ("cluster", cluster::run),
    ("api", api::run),
    ("policy-tests", policy_tests::run),
    ("large-sets", large_sets::run),
    ("commands", commands::run),
    ("access", access::run),
    ("leader", leader::run),
    ("device", device::run),
    ("bans", bans::run),
    ("blocks", blocks::run),
    ("long-lists", long_lists::run),
    ("names", names::run),
    ("traffic", traffic::run),
    ("other-tables", other_tables::run),
    ("policies", policies::run),
];

/// What `make bench-fleet` runs.
pub(crate) const MANY_HOSTS: &[Program] =
    &[("cost", cost::run), ("fleet", fleet::run), ("replicas", replicas::run)];
