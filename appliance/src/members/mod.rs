//! The members of the cluster: their records, addresses and status, and this node's own part in Raft.
//!
//! [`member`] connects the store, Raft and the peer transport. [`records`] are the cluster's own data in the store, and
//! [`record_store`] reads and writes them. [`membership`] promotes, demotes and removes members; how a member is
//! added is in `join`. [`raft_group`] decides which members vote. [`feature_level`] refuses objects that older members cannot enforce.

pub(crate) mod alarms;
pub(crate) mod ask_nodes;
pub(crate) mod author;
pub(crate) mod cluster_handle;
pub(crate) mod cluster_status;
pub(crate) mod disk_space;
pub(crate) mod feature_level;
pub(crate) mod incidents;
pub(crate) mod leader_cleanup;
pub(crate) mod lost_nodes;
pub(crate) mod member;
pub(crate) mod member_client;
pub(crate) mod membership;
pub(crate) mod name_lookup;
pub(crate) mod node_reports;
pub(crate) mod own_addresses;
pub(crate) mod own_record;
pub(crate) mod peer_directory;
pub(crate) mod peers_file;
pub(crate) mod proposal;
pub(crate) mod questions;
pub(crate) mod raft_group;
pub(crate) mod raise_feature_level;
pub(crate) mod record_store;
pub(crate) mod records;
pub(crate) mod reported_addresses;
