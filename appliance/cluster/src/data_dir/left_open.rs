//! Remembers that this host has left its cluster with `leave --open`, and so must accept all traffic.
//!
//! A removed node still has its copy of the policy, whose blocks would apply even without an endpoint, and it cannot change that copy. So
//! this file tells the node to ignore the copy. The file names the member, and so has no effect after the next join.

use std::path::{Path, PathBuf};

use super::files::{self, FileError};
use super::{layout, node_identity};
use crate::records::MemberId;

/// From its next start on, this member enforces no policy.
pub fn set(data_dir: &Path, member: MemberId) -> Result<(), FileError> {
    files::write_json(&path(data_dir), &member)
}

/// Whether the node must enforce no policy. If a file is unreadable, the host keeps its policy.
pub fn is_set(data_dir: &Path) -> bool {
    let Ok(Some(member)) = files::read_json::<MemberId>(&path(data_dir)) else { return false };
    let Ok(Some(identity)) = node_identity::load(data_dir) else { return false };
    identity.removed && identity.member_id == member
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(layout::LEFT_OPEN)
}
