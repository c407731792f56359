//! Remembers that a person has agreed that a join replaces the rules of this host, even if that opens something.
//!
//! The file of `join --discard` names the new member. So it has no effect if the join is cancelled, or after the next join.

use std::path::{Path, PathBuf};

use super::files::{self, FileError};
use super::layout;
use crate::records::MemberId;

/// Lets the host enforce the rules of the cluster that it has joined as `member`.
pub fn give(data_dir: &Path, member: MemberId) -> Result<(), FileError> {
    files::create_directory(&data_dir.join(layout::DATAPLANE))?;
    files::write_json(&path(data_dir), &member)
}

/// An unreadable file is no consent.
pub fn is_given(data_dir: &Path, member: MemberId) -> bool {
    files::read_json(&path(data_dir)).is_ok_and(|named| named == Some(member))
}

/// Lets the first cluster that protects this host replace its last rules. They only close the host until it has joined.
pub fn give_for_image(data_dir: &Path) -> Result<(), FileError> {
    files::write(&image_path(data_dir), b"")
}

pub fn is_given_for_image(data_dir: &Path) -> bool {
    image_path(data_dir).exists()
}

/// Ends that consent, because the host enforces other rules than those of the image.
pub fn end_for_image(data_dir: &Path) -> Result<(), FileError> {
    files::remove(&image_path(data_dir)).map(drop)
}

fn image_path(data_dir: &Path) -> PathBuf {
    data_dir.join(layout::DATAPLANE).join(layout::IMAGE_RULES)
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(layout::DATAPLANE).join(layout::CONSENT)
}
