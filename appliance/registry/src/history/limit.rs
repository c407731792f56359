//! Reads the limit for the size of the history, and reports how much of it is used.
//!
//! An administrator can set the limit with `historyLimitMiB` in the SafetySettings. The history has two parts, the recent revisions in the
//! store and the archive of older changes, and compaction keeps each part within half of the limit.

use appliance_cluster::records::HISTORY_LIMITED;
use appliance_resources::kinds::safety_settings::{HISTORY_MIB_DEFAULT, SAFETY_SETTINGS};
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Revision};
use serde::Serialize;
use serde_json::Value;
use time::OffsetDateTime;

use super::archive;
use super::past::History;

const MEBIBYTE: u64 = 1024 * 1024;

/// The limit for the size of the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) bytes: u64,
    /// The first revision that counts towards the limit.
    pub(crate) since: Revision,
}

/// The size of the history, and how far back it reaches.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    pub bytes: u64,
    pub limit_bytes: u64,
    /// The oldest change that the history has.
    pub oldest_revision: u64,
    #[serde(with = "time::serde::rfc3339::option")]
    pub oldest_time: Option<OffsetDateTime>,
    /// From this revision on, no version of a large object is missing.
    pub complete_revision: u64,
}

impl Limit {
    /// Reads the limit that an administrator has set, or else returns the default.
    ///
    /// A limit that was set applies to all revisions. The default applies only from the record that the migration writes, so that an
    /// upgrade removes no history.
    pub(crate) fn read(reader: &Reader) -> Result<Limit, Fatal> {
        let key = ResourceKey::global(Kind::SafetySettings, SAFETY_SETTINGS);
        let record = reader.get(&key.path().into())?;
        let settings = record.and_then(|record| serde_json::from_slice::<Value>(&record.value).ok());

        if let Some(mebibytes) = settings.and_then(|settings| settings["spec"]["historyLimitMiB"].as_u64()) {
            return Ok(Limit { bytes: mebibytes.saturating_mul(MEBIBYTE), since: Revision::ZERO });
        }

        let upgrade = reader.get(&Key::from(HISTORY_LIMITED))?;
        let since = upgrade.map_or(reader.revision(), |record| record.create_revision);
        Ok(Limit { bytes: HISTORY_MIB_DEFAULT.unsigned_abs() * MEBIBYTE, since })
    }
}

impl History {
    /// Measures the history of this member.
    pub fn usage(&self) -> Result<Usage, Fatal> {
        let reader = self.reader();
        let archived = archive::range(reader)?;
        let parts = archive::parts(reader);
        let archive_bytes: u64 = parts.iter().map(|part| part.bytes as u64).sum();

        // The oldest change is in the archive, or else it is the first one that the store still has. An empty store has `Revision::FIRST`,
        // so the first change of all has the revision after it.
        let changes = parts.iter().filter(|part| !part.is_value).map(|part| part.revision);
        let oldest = changes.filter(|revision| archived.contains(revision)).min();
        let oldest = oldest.unwrap_or(archived.end).max(Revision::FIRST.next());
        let seconds = self.author(oldest)?.and_then(|author| i64::try_from(author.time / 1_000).ok());

        Ok(Usage {
            bytes: reader.history_bytes(Revision::ZERO) + archive_bytes,
            limit_bytes: Limit::read(reader)?.bytes,
            oldest_revision: oldest.0,
            oldest_time: seconds.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok()),
            complete_revision: archive::large_start(reader)?.max(oldest).0,
        })
    }
}
