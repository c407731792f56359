//! Whether the file system of the data directory has enough room for the node.

use std::path::Path;

use appliance_storage::Reader;

/// What the Raft log can grow by before it is compacted, and a reserve.
const LOG_BYTES: u64 = 192 * 1024 * 1024;

/// The free space, and what the node needs of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    /// For the log, a snapshot for the operator, and an export of the store. Each is written before an old one is deleted.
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

    /// A warning ends only with a quarter more than is needed, because each change of it is a write.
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
