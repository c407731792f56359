//! Remembers that this host has left its cluster with `leave --open`.
//!
//! A removed node cannot change its copy of the policy, whose blocks apply without an endpoint. So it ignores the copy instead.
//! The file names the member, and so has no effect after the next join.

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
