//! Changes of the membership, and the tasks of the leader.
//!
//! [`membership`] promotes, demotes and removes members; `join` adds them. [`raft_group`] decides which members vote.
//! [`restriction`] takes rights from a member, and [`theft`] from all that it has created. [`rotation`] begins to replace the CA. All of
//! them work through the [`cluster_handle`].

pub mod cluster_handle;
pub(crate) mod leader_cleanup;
pub mod leader_reports;
pub mod lost_nodes;
pub mod member_list;
pub mod membership;
pub(crate) mod raft_group;
pub mod raise_feature_level;
pub mod restriction;
pub mod rotation;
pub mod silence_clock;
pub mod theft;
