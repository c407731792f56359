//! Tracks the snapshots of one member for `RaftCore`: the transfers in progress, the received files, and the *offer*. The offer is a
//! snapshot that this member has taken, and keeps for a while for every follower that needs one.
//!
//! A leader sends nothing else to a member until it knows how the transfer of a snapshot ended. The transport always
//! reports that, and it detects a stalled transfer. There is no time limit here, because a slow transfer that is aborted
//! begins again and would never end.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use raft::eraftpb::SnapshotMetadata;

use crate::message::SnapshotBody;

/// How long one snapshot is offered, so that followers that need one at about the same time share it. The offer must end, because the store
/// cannot purge its history while a snapshot exists.
const OFFER_TICKS: u32 = 300;

/// The snapshots of one member.
#[derive(Default)]
pub(crate) struct Snapshots {
    offer: Option<Offer>,
    /// Members to which a snapshot is being sent.
    sending: BTreeSet<u64>,
    /// Received files by index and term, with the metadata as the leader sent it.
    received: BTreeMap<(u64, u64), (SnapshotMetadata, PathBuf)>,
}

struct Offer {
    index: u64,
    body: SnapshotBody,
    ticks: u32,
}

impl Snapshots {
    /// Offers the state as of `index` in place of an earlier one.
    pub(crate) fn offer(&mut self, index: u64, body: SnapshotBody) {
        self.offer = Some(Offer { index, body, ticks: 0 });
    }

    /// Begins a transfer. Returns `None` if the state as of `index` is no longer offered.
    pub(crate) fn send(&mut self, to: u64, index: u64) -> Option<SnapshotBody> {
        let body = self.offered(index)?;
        self.sending.insert(to);
        Some(body)
    }

    /// The state as of `index`, if it is still offered.
    pub(crate) fn offered(&self, index: u64) -> Option<SnapshotBody> {
        self.offer.as_ref().filter(|offer| offer.index == index).map(|offer| offer.body.clone())
    }

    /// Records the end of the transfer to `member`. Returns false if no transfer was in progress.
    pub(crate) fn sent(&mut self, member: u64) -> bool {
        self.sending.remove(&member)
    }

    pub(crate) fn is_sending(&self, member: u64) -> bool {
        self.sending.contains(&member)
    }

    /// Counts a tick. Returns true if the offer has just ended.
    pub(crate) fn tick(&mut self) -> bool {
        let ended = self.offer.take_if(|offer| {
            offer.ticks += 1;
            offer.ticks > OFFER_TICKS
        });
        ended.is_some()
    }

    /// Stores a received file until raft accepts or rejects the snapshot.
    pub(crate) fn receive(&mut self, metadata: SnapshotMetadata, file: PathBuf) {
        let position = (metadata.index, metadata.term);
        if let Some((_, earlier)) = self.received.insert(position, (metadata, file.clone()))
            && earlier != file
        {
            remove(&earlier);
        }
    }

    /// Returns a snapshot that raft accepted. The caller deletes the file.
    pub(crate) fn take_received(&mut self, index: u64, term: u64) -> Option<(SnapshotMetadata, PathBuf)> {
        self.received.remove(&(index, term))
    }

    /// Deletes the files of snapshots that raft rejected.
    pub(crate) fn discard_received(&mut self) {
        while let Some((_, (_, file))) = self.received.pop_first() {
            remove(&file);
        }
    }
}

/// Deletes a received file. If that fails, the next start deletes it.
pub(crate) fn remove(file: &Path) {
    if let Err(error) = fs::remove_file(file) {
        tracing::warn!(file = %file.display(), %error, "cannot delete a received snapshot");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn body() -> SnapshotBody {
        Arc::new(|_| Ok(()))
    }

    fn file(folder: &tempfile::TempDir, name: &str) -> PathBuf {
        let file = folder.path().join(name);
        fs::write(&file, "a state").unwrap();
        file
    }

    #[test]
    fn snapshot_is_offered_for_a_limited_time() {
        let mut snapshots = Snapshots::default();
        let state = body();
        snapshots.offer(7, state.clone());
        assert!(snapshots.send(2, 6).is_none(), "another index");
        assert!(!snapshots.is_sending(2));
        assert!(snapshots.send(2, 7).is_some());

        assert!((0..OFFER_TICKS).all(|_| !snapshots.tick()));
        assert!(snapshots.tick());
        assert!(snapshots.send(3, 7).is_none());
        assert_eq!(Arc::strong_count(&state), 1, "the store can purge its history again");
    }

    #[test]
    fn transfer_has_no_time_limit() {
        const DAY_TICKS: u32 = 24 * 3_600 * 10;
        let mut snapshots = Snapshots::default();
        snapshots.offer(7, body());
        snapshots.send(2, 7);
        snapshots.send(3, 7);
        assert!(snapshots.sent(3));
        assert!(!snapshots.sent(3), "it had ended already");

        (0..DAY_TICKS).for_each(|_| _ = snapshots.tick());
        assert!(snapshots.is_sending(2), "a slow transfer goes on");
        assert!(snapshots.sent(2));
        assert!(!snapshots.is_sending(2));
    }

    #[test]
    fn received_files_are_used_or_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["taken", "late", "again"].map(|name| file(&folder, name));
        let mut snapshots = Snapshots::default();
        let position = |index| SnapshotMetadata { index, term: 2, ..SnapshotMetadata::default() };
        snapshots.receive(position(5), files[1].clone());
        snapshots.receive(position(9), files[0].clone());
        snapshots.receive(position(5), files[2].clone());
        assert!(!files[1].exists(), "the same snapshot arrived twice");

        assert_eq!(snapshots.take_received(9, 2), Some((position(9), files[0].clone())));
        snapshots.discard_received();
        assert_eq!(files.map(|file| file.exists()), [true, false, false]);
        assert!(snapshots.take_received(5, 2).is_none());
    }
}
