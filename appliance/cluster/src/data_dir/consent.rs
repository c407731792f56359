//! Remembers that a person has agreed that a join replaces the rules of this host, even if that opens something. Without such a *consent*,
//! the history guard keeps the last rules of the host.
//!
//! There are two kinds, each with a file of its own:
//!
//! - `join --discard` gives the consent for one join. Its file names the new member, so it has no effect if the join is cancelled, or after
//!   the next join.
//! - `reset --for-image` gives the consent for a disk image, whose rules only close a device until it has joined.

use std::path::{Path, PathBuf};

use super::files::{self, FileError};
use super::layout;
use crate::records::MemberId;

/// Lets the host enforce the rules of the cluster that it has joined as `member`.
pub fn give(data_dir: &Path, member: MemberId) -> Result<(), FileError> {
    files::create_directory(&data_dir.join(layout::DATAPLANE))?;
    files::write_json(&path(data_dir), &member)
}

/// Whether the consent was given for this member. An unreadable file is no consent.
pub fn is_given(data_dir: &Path, member: MemberId) -> bool {
    files::read_json(&path(data_dir)).is_ok_and(|named| named == Some(member))
}

/// Lets the first cluster that protects this host replace the rules of the disk image.
pub fn give_for_image(data_dir: &Path) -> Result<(), FileError> {
    files::write(&image_path(data_dir), b"")
}

pub fn is_given_for_image(data_dir: &Path) -> bool {
    image_path(data_dir).exists()
}

/// Ends the consent for the image, because the host enforces other rules than those of the image.
pub fn end_for_image(data_dir: &Path) -> Result<(), FileError> {
    files::remove(&image_path(data_dir)).map(drop)
}

fn image_path(data_dir: &Path) -> PathBuf {
    data_dir.join(layout::DATAPLANE).join(layout::IMAGE_RULES)
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(layout::DATAPLANE).join(layout::CONSENT)
}
