//! Measures whether the file system of the data directory has enough room for the node, for the warning about a nearly full disk.

use std::path::Path;

use appliance_storage::Reader;

/// The room for the Raft log: its growth between two compactions, plus a reserve.
const LOG_BYTES: u64 = 192 * 1024 * 1024;

/// The free space and the space that the node needs, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    /// The room for the log and for two copies of the store: a snapshot for the operator, and an export. Each copy is written before the
    /// old one is deleted.
    pub needed: u64,
}

impl DiskSpace {
    /// `None` if the file system does not report its size.
    pub fn of(data_dir: &Path, reader: &Reader) -> Option<DiskSpace> {
        let system = rustix::fs::statvfs(data_dir).ok().filter(|system| system.f_blocks > 0)?;
        Some(DiskSpace {
            free: system.f_bavail.saturating_mul(system.f_frsize),
            needed: LOG_BYTES + 2 * reader.total_bytes(),
        })
    }

    /// Whether to warn of a full disk. `was_low` is the previous result. A warning ends only when 25% more than `needed` is free, because
    /// each change of the result causes a write to the store.
    pub(crate) fn is_low(self, was_low: bool) -> bool {
        self.free < self.needed + if was_low { self.needed / 4 } else { 0 }
    }
}

#[test]
fn warning_does_not_come_and_go_at_the_limit() {
    let is_low = |free, was_low| DiskSpace { free, needed: 400 }.is_low(was_low);
    assert_eq!(
        [is_low(399, false), is_low(400, false), is_low(499, true), is_low(500, true)],
        [true, false, true, false]
    );
}
