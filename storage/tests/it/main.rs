//! Tests of the public interface of the store.

mod compaction;
mod damage;
mod large_values;
mod model;
mod new_cluster;
mod reading;
mod requests;
mod scripts;
mod snapshots;
mod support;
mod upgrade;
mod watching;
