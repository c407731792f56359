//! `hardware.json`: the hardware addresses of the host on which this member ran first. They help to tell a copied disk from the original.
//!
//! A copy of the disk finds other network cards. But so does a disk in a replaced device, or a board with random addresses. Other cards
//! alone therefore prove nothing, and only decide which of two processes that claim to be one member is the copy.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::data_dir::{files, layout};
use crate::records::MemberId;

#[derive(Serialize, Deserialize)]
struct HardwareFile {
    member: MemberId,
    addresses: BTreeSet<String>,
}

/// Whether the member ran first on a host with none of these hardware addresses. At the first run of a member, this saves the addresses.
pub fn has_moved(data_dir: &Path, member: MemberId, addresses: &BTreeSet<String>) -> bool {
    // The driver of the card may not be loaded yet.
    if addresses.is_empty() {
        return false;
    }

    let path = data_dir.join(layout::HARDWARE);
    if let Some(first) =
        files::read_json::<HardwareFile>(&path).ok().flatten().filter(|file| file.member == member)
    {
        return first.addresses.is_disjoint(addresses);
    }

    if let Err(error) = files::write_json(&path, &HardwareFile { member, addresses: addresses.clone() }) {
        tracing::warn!("{error}");
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_has_moved_if_no_card_is_the_same() {
        let directory = tempfile::tempdir().expect("tempdir");
        let has_moved = |member, cards: &[&str]| {
            has_moved(
                directory.path(),
                MemberId(member),
                &cards.iter().map(|card| card.to_string()).collect(),
            )
        };
        assert!(!has_moved(1, &["a", "b"]) && !has_moved(1, &["b", "c"]) && !has_moved(1, &[]));
        assert!(has_moved(1, &["c"]) && has_moved(1, &["c"]));
        assert!(!has_moved(2, &["c"]), "a new member on this host");
        std::fs::write(directory.path().join(layout::HARDWARE), "{").expect("write");
        assert!(!has_moved(2, &["d"]) && has_moved(2, &["c"]));
    }
}
