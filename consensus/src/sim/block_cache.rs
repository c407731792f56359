//! Clears the read cache of raft-engine whenever the simulation switches from one member to another.
//!
//! raft-engine caches the last block that each thread has read, by its position but not by its directory. A real process has only one log.
//! In the simulation, one thread reads many logs, and would get the entries of another member. So `clear_block_cache` reads a block from a
//! dummy log, at a position that no member's log reaches.

use raft::eraftpb::Entry;
use tempfile::TempDir;

use crate::log::wal::Wal;

/// The size of the first entry of the dummy log. It puts the second entry beyond the end of every member's log.
const FILLER: usize = 2_000_000;

/// The dummy log.
struct OtherLog {
    wal: Wal,
    _folder: TempDir,
}

thread_local! {
    static OTHER_LOG: OtherLog = OtherLog::new();
}

impl OtherLog {
    fn new() -> OtherLog {
        let folder = super::folder_in_memory();
        let mut wal = Wal::open(folder.path(), 2 * FILLER as u64).expect("open another log");
        for (index, bytes) in [(1, FILLER), (2, 8)] {
            let entry = Entry { index, term: 1, data: vec![0; bytes].into(), ..Entry::default() };
            wal.stage_entries(&[entry]).expect("stage an entry");
            wal.commit().expect("write an entry");
        }
        OtherLog { wal, _folder: folder }
    }
}

/// Reads a block of another log, which replaces the cached one.
pub(crate) fn clear_block_cache() {
    OTHER_LOG.with(|other| drop(other.wal.entries(2, 3, None).expect("read the other log")));
}
