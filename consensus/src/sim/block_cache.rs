//! Clears a cache in raft-engine between two members.
//!
//! raft-engine caches the last block it read, per thread, by its position in a file but not by the file. A process
//! has one log, so this matters only here: one thread reads many logs, and would read the entries of another member.

use raft::eraftpb::Entry;
use tempfile::TempDir;

use crate::log::wal::Wal;

/// Bytes before the block in the other log. No log of a member is as long.
const FILLER: usize = 2_000_000;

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
