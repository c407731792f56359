//! The formats that older releases have written, and that the store still reads.
//!
//! | format of a database | what it may have |
//! |---|---|
//! | 1 | only whole values in uncompressed rows |
//! | 2 | also deltas |
//! | 3, the current one | also compressed rows |
//!
//! An older database keeps its format until it gets a delta, so that a host can return to the older version during an upgrade.

use crate::database::db::Db;
use crate::database::identity::{self, DATABASE_FORMAT};
use crate::error::Fatal;

/// The oldest format of a database that the store can open.
pub(crate) const OLDEST_FORMAT: u32 = 1;

/// The kind of the first frame in an older snapshot file, whose head has no checksum.
pub(crate) const FRAME_HEAD_WITHOUT_CHECKSUM: u8 = 1;

/// Durably marks an older database as having the current format, so that the older version refuses to open it.
///
/// A start calls this when it finds deltas, which a snapshot from the leader can have brought into such a database.
pub(crate) fn upgrade_format(db: &Db) -> Result<(), Fatal> {
    if identity::read_format(db)? != Some(DATABASE_FORMAT) {
        db.commit(vec![identity::format_row(DATABASE_FORMAT)])?;
        db.sync()?;
    }
    Ok(())
}
