//! Snapshots, and what an operator can do after data or the quorum is lost.
//!
//! | file | used by |
//! |---|---|
//! | [`periodic_snapshots`] | every node, to write snapshot files |
//! | [`lost_data`] | every node, to report a data directory that disappears while the node runs |
//! | [`lost_identity`] | every node, to write its identity and its keys again |
//! | [`replaced_host`] | a removed node, to report a copy that has taken its place |
//! | [`readmission`] | a node that its cluster does not admit, to ask for an approval |
//! | [`snapshot_file`] | `ctl snapshot status`: describes a snapshot file |
//! | [`restore`] | `ctl snapshot restore`: makes a new cluster from a snapshot file |
//! | [`kept_members`] | `ctl snapshot restore --keep-members`: checks the seal key, and selects the hosts |
//! | [`recover`] | `ctl recover` and `--force-new-cluster`: make a new cluster from the data of a remaining member |
//! | [`successor`] | the other hosts, to follow a recovered cluster |
//! | [`reseed`] | `ctl node reseed`: replaces the data of one member by a copy from the other members |
//!
//! [`new_cluster`] builds the data directory of a new cluster, and [`staging`] puts it in place.

use std::error::Error;

pub mod kept_members;
pub mod lost_data;
pub mod lost_identity;
pub(crate) mod new_cluster;
pub mod periodic_snapshots;
pub mod quorum_probe;
pub mod readmission;
pub mod recover;
pub mod replaced_host;
pub mod reseed;
pub mod restore;
pub(crate) mod revision_floor;
pub(crate) mod snapshot_ca;
pub mod snapshot_file;
pub(crate) mod staging;
pub mod successor;
pub mod unused_cluster;

/// An error that is only shown to the operator. No caller distinguishes the reasons.
pub(crate) type OperatorError = Box<dyn Error + Send + Sync>;
