//! The objects in the replicated store, without HTTP. All other code reads and writes them through the [`registry::Registry`].
//!
//! | module | contents |
//! |---|---|
//! | [`write`](mod@write) | the pipeline of every write: plan, admit, guard, commit |
//! | [`history`] | past revisions, compaction and the archive |
//! | [`policy_cache`] | the stored policy, prepared for the evaluator |
//! | [`expanded_change`] | the states before and after a change that is not stored |
//! | [`bans`] | addresses that programs such as fail2ban block, which are kept apart from the policy |
//! | [`warnings`] | warnings about a write that probably does not do what its author intends |
//! | [`error`] | why a request failed |

// The crate is a part of one program. Names and types explain many of its items.
#![allow(missing_docs)]

pub mod bans;
pub mod changed_keys;
pub(crate) mod cluster_access;
pub mod default_content;
pub mod error;
pub mod expanded_change;
pub mod expired_protection;
pub mod failing_tests;
pub mod handover;
pub mod history;
pub mod local_rules;
pub mod open_trial;
pub mod options;
pub mod parallel;
pub mod planner_source;
pub mod policy_cache;
pub mod registry;
#[cfg(test)]
#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod rng;
pub mod selection;
pub mod spared;
pub mod stored;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod upload;
pub mod warnings;
pub mod write;
