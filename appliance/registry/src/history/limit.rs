//! The limit for the size of the history, and how much of it is used.

use appliance_cluster::records::HISTORY_LIMITED;
use appliance_resources::kinds::safety_settings::{HISTORY_MIB_DEFAULT, SAFETY_SETTINGS};
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Revision};
use serde::Serialize;
use serde_json::Value;
use time::OffsetDateTime;

use super::archive;
use super::past::History;

/// The limit. The store and the archive have half of it each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) bytes: u64,
    /// Older revisions do not count, so that an upgrade removes nothing.
    pub(crate) since: Revision,
}

/// The size of the history, and how far back it reaches.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    pub bytes: u64,
    pub limit_bytes: u64,
    pub oldest_revision: u64,
    #[serde(with = "time::serde::rfc3339::option")]
    pub oldest_time: Option<OffsetDateTime>,
    /// From this revision on, no version of a large object is missing.
    pub complete_revision: u64,
}

impl Limit {
    /// A limit that an administrator has set applies to all revisions.
    pub(crate) fn read(reader: &Reader) -> Result<Limit, Fatal> {
        let settings =
            reader.get(&ResourceKey::global(Kind::SafetySettings, SAFETY_SETTINGS).path().into())?;
        let settings = settings.and_then(|record| serde_json::from_slice::<Value>(&record.value).ok());
        let (mebibytes, since) =
            match settings.and_then(|settings| settings["spec"]["historyLimitMiB"].as_u64()) {
                Some(mebibytes) => (mebibytes, Revision::ZERO),
                None => {
                    let upgrade = reader.get(&Key::from(HISTORY_LIMITED))?;
                    (
                        HISTORY_MIB_DEFAULT.unsigned_abs(),
                        upgrade.map_or(Revision::ZERO, |record| record.create_revision),
                    )
                }
            };
        Ok(Limit { bytes: mebibytes.saturating_mul(1024 * 1024), since })
    }
}

impl History {
    pub fn usage(&self) -> Result<Usage, Fatal> {
        let reader = self.reader();
        let (archived, parts) = (archive::range(reader)?, archive::parts(reader));
        let changes = parts.iter().filter(|part| !part.is_value).map(|part| part.revision);
        let oldest = changes.filter(|revision| archived.contains(revision)).min();
        let oldest = oldest.unwrap_or(archived.end).max(Revision::FIRST.next());
        let seconds = self.author(oldest)?.and_then(|author| i64::try_from(author.time / 1_000).ok());
        Ok(Usage {
            bytes: reader.history_bytes(Revision::ZERO)
                + parts.iter().map(|part| part.bytes as u64).sum::<u64>(),
            limit_bytes: Limit::read(reader)?.bytes,
            oldest_revision: oldest.0,
            oldest_time: seconds.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok()),
            complete_revision: archive::large_start(reader)?.max(oldest).0,
        })
    }
}
