//! Writes a snapshot file periodically, for `appliance ctl snapshot restore`.
//!
//! The files are `<data-dir>/snapshots/<UTC time>-r<revision>.snap`. Every member writes its own, and keeps the
//! newest ones. The interval counts from the newest file, so a node that restarts often still writes them. Files with
//! a time in the future were written with a wrong clock: they do not count, and are deleted first.
//!
//! Most rules are written soon after `protect`. So an *early* snapshot follows a protection at once, and further ones follow with
//! pauses that double until they reach the interval. Early snapshots replace each other, so that they do not displace older backups.
//! Bans alone cause no early snapshot. The schedule depends only on the store and the names of the files, so a restart does not change it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use appliance_resources::compact::CompactSort;
use appliance_resources::meta::ban_key;
use appliance_resources::{Kind, ResourceKey, protection};
use appliance_storage::{Fatal, Key, Reader, Revision};
use time::OffsetDateTime;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::members::cluster_handle::ClusterHandle;
use crate::recovery::{OperatorError, lost_data};

/// The name of the alarm.
pub const ALARM: &str = "snapshots";

const SUFFIX: &str = ".snap";

/// How often the age of the newest file is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a failure. It is longer, because each attempt may write most of a file.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// On average, early snapshots write no more than this, so that a large store does not wear out an SD card.
const EARLY_BYTES_PER_SECOND: u64 = 32 * 1024;

/// When to write snapshots, and how many to keep.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    pub interval: Duration,
    pub keep: usize,
}

/// The name of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SnapshotName {
    at: OffsetDateTime,
    revision: u64,
}

impl SnapshotName {
    fn parse(name: &str) -> Option<SnapshotName> {
        let (at, revision) = name.strip_suffix(SUFFIX)?.split_once("-r")?;
        Some(SnapshotName { at: layout::parse_time(at)?, revision: revision.parse().ok()? })
    }

    fn file_name(&self) -> String {
        format!("{}-r{}{SUFFIX}", layout::format_time(self.at), self.revision)
    }
}

/// Looks for a change other than a ban. It remembers how far it has got, because thousands of bans can follow the newest snapshot.
#[derive(Clone, Default)]
struct ChangeSearch(Arc<AtomicU64>);

impl ChangeSearch {
    /// Whether there is such a change after the revision `saved`. A revision that has left the history counts as one.
    fn finds_any(&self, reader: &Reader, saved: u64) -> Result<bool, Fatal> {
        let searched = self.0.load(Ordering::Relaxed).max(saved);
        let current = reader.revision().0;

        for revision in searched + 1..=current {
            let Some(outline) = reader.outline(Revision(revision))? else { return Ok(true) };
            if !outline.changes.iter().all(|change| ban_key::has_owner(change.key.as_bytes())) {
                return Ok(true);
            }
            self.0.store(revision, Ordering::Relaxed);
        }

        // The revision goes back only if other data has replaced the store.
        Ok(current < searched)
    }
}

/// The revisions in the names of all files.
pub(crate) fn revisions(data_dir: &Path) -> Vec<Revision> {
    let names = list(&data_dir.join(layout::SNAPSHOTS), OffsetDateTime::now_utc()).unwrap_or_default();
    names.into_iter().map(|name| Revision(name.revision)).collect()
}

/// Runs until it is aborted.
pub async fn run(cluster: ClusterHandle, schedule: Schedule) {
    let directory = cluster.data_dir.join(layout::SNAPSHOTS);
    let search = ChangeSearch::default();
    loop {
        let mut pause = CHECK_INTERVAL;
        match attempt(&cluster, directory.clone(), schedule, search.clone()).await {
            Ok(()) => cluster.alarms.clear(ALARM),
            Err(error) => {
                let text = format!(
                    "{} cannot write its automatic snapshots: {error}. Make {} a writable folder with free space; the node keeps trying",
                    cluster.node_name,
                    directory.display()
                );
                cluster.alarms.raise(ALARM, text);
                pause = RETRY_PAUSE;
            }
        }
        tokio::time::sleep(pause.min(schedule.interval)).await;
    }
}

async fn attempt(
    cluster: &ClusterHandle,
    directory: PathBuf,
    schedule: Schedule,
    search: ChangeSearch,
) -> Result<(), OperatorError> {
    if lost_data::is_lost(cluster)? {
        return Ok(());
    }

    let reader = cluster.records.reader().clone();
    let host = cluster.node_name.clone();
    let write =
        move || write_if_due(&directory, &reader, &host, schedule, &search, OffsetDateTime::now_utc());
    if let Some(file) = tokio::task::spawn_blocking(write).await?? {
        tracing::info!("wrote snapshot {}", file.display());
    }
    Ok(())
}

/// Writes a snapshot if a regular or an early one is due, and deletes the surplus files. Returns the path of the new file.
fn write_if_due(
    directory: &Path,
    reader: &Reader,
    host: &str,
    schedule: Schedule,
    search: &ChangeSearch,
    now: OffsetDateTime,
) -> Result<Option<PathBuf>, OperatorError> {
    files::create_directory(directory)?;
    let mut names = list(directory, now)?;
    let revision = reader.revision().0;
    // A node that has just joined has no data yet.
    if reader.records() == 0 {
        return Ok(None);
    }

    let is_early = !is_due(names.last(), revision, schedule.interval, now);
    if is_early && let Some(newest) = names.last() {
        let needs_early =
            is_due_early(newest, reader, host, now)? && search.finds_any(reader, newest.revision)?;
        if !needs_early {
            return Ok(None);
        }
    }

    let snapshot = reader.snapshot()?;
    let name = SnapshotName { at: now, revision: snapshot.history_hash().revision.0 };
    let path = directory.join(name.file_name());
    snapshot.save(&path)?;

    // `names` lacks the new file. An early snapshot displaces the one that `first_early` finds, or else the first in `names`.
    while !names.is_empty() && names.len() >= schedule.keep {
        let surplus = if is_early { first_early(&names, schedule.interval, now).unwrap_or(0) } else { 0 };
        files::remove(&directory.join(names.remove(surplus).file_name()))?;
    }
    Ok(Some(path))
}

/// The position of the oldest early snapshot: the first file that has followed its predecessor within the interval. `None` if there is
/// none, or if a file with a time in the future must be deleted first.
fn first_early(names: &[SnapshotName], interval: Duration, now: OffsetDateTime) -> Option<usize> {
    if names.first()?.at > now {
        return None;
    }
    (1..names.len()).find(|position| names[*position].at - names[position - 1].at < interval)
}

/// Whether an early snapshot is due. That is so if the endpoint of this host has changed since the newest snapshot, or if as much time has
/// passed since that snapshot as between the change and the snapshot. So the pauses double.
///
/// The end of an observation is such a change too. A host without the endpoint of `protect` uses the oldest endpoint of the cluster, so a
/// new host does not make a whole fleet write snapshots.
fn is_due_early(
    newest: &SnapshotName,
    reader: &Reader,
    host: &str,
    now: OffsetDateTime,
) -> Result<bool, Fatal> {
    let shortest_pause = Duration::from_secs(reader.total_bytes() / EARLY_BYTES_PER_SECOND);
    if !is_due(Some(newest), reader.revision().0, shortest_pause, now) {
        return Ok(false);
    }

    let mut key = Key::from(protection::endpoint_key(host).path());
    if !reader.contains(&key) {
        key = reader.oldest_key(&Key::from(ResourceKey::prefix(Kind::HostEndpoint, None))).unwrap_or(key);
    }
    let Some(endpoint) = reader.get(&key)? else { return Ok(false) };
    if newest.revision < endpoint.mod_revision.0 {
        return Ok(true);
    }

    let Some(author) = reader.author(endpoint.mod_revision)? else { return Ok(false) };
    // The author's clock can be ahead of this one.
    let seconds = newest.at.unix_timestamp().unsigned_abs().abs_diff(author.time / 1_000);
    Ok(now - newest.at >= Duration::from_secs(seconds))
}

/// Whether the store has changed since the newest file, and that file is older than `interval`. If all files have a time in the future, the
/// clock was corrected, and their age does not count.
fn is_due(newest: Option<&SnapshotName>, revision: u64, interval: Duration, now: OffsetDateTime) -> bool {
    newest
        .is_none_or(|newest| newest.revision != revision && (now < newest.at || now - newest.at >= interval))
}

/// The files in the order in which they are deleted: those with a time in the future first, then the oldest. Removes
/// files that a crash left incomplete.
fn list(directory: &Path, now: OffsetDateTime) -> Result<Vec<SnapshotName>, FileError> {
    let mut names = Vec::new();
    for path in files::with_prefix(directory, "")? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(".tmp") {
            files::remove(&path)?;
        }
        names.extend(SnapshotName::parse(&name));
    }
    names.compact_sort_by_key(|name| (name.at <= now, name.at, name.revision));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use appliance_storage::{Author, Command, Op, Store, StoreOptions, inspect};
    use time::macros::datetime;

    use super::*;

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);
    const SCHEDULE: Schedule = Schedule { interval: Duration::from_secs(3600), keep: 2 };

    fn put(store: &mut Store) {
        put_key(store, "k");
    }

    fn put_key(store: &mut Store, key: &str) {
        let time = NOW.unix_timestamp().unsigned_abs() * 1_000;
        let index = store.applied_index() + 1;
        let author =
            Author { name: "a".into(), source: String::new(), reason: String::new(), time, request: None };
        let then = vec![Op::Put { key: Key::from(key), value: index.to_string().into_bytes() }];
        let command = Command::Txn { author, compare: vec![], then, otherwise: vec![] };
        store.apply(&[(index, Some(command))]).expect("applied");
    }

    /// Opens a store. The function writes a key, and says whether the check in that minute saves a snapshot.
    fn writer(data_dir: &Path) -> impl FnMut(&str, u64) -> bool {
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&data_dir.join("store"), options).expect("opened");
        let directory = data_dir.join(layout::SNAPSHOTS);
        let search = ChangeSearch::default();

        move |key, minute| {
            put_key(&mut store, key);
            let now = NOW + Duration::from_secs(60 * minute);
            write_if_due(&directory, &store.reader(), "h1", SCHEDULE, &search, now)
                .expect("written")
                .is_some()
        }
    }

    fn names(directory: &Path) -> Vec<String> {
        let files = fs::read_dir(directory).expect("listed");
        let mut names: Vec<String> =
            files.map(|file| file.expect("file").file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn snapshot_is_written_once_per_interval_if_the_data_changed() {
        let folder = tempfile::tempdir().expect("tempdir");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&folder.path().join("store"), options).expect("opened");
        let (directory, reader) = (folder.path().join(layout::SNAPSHOTS), store.reader());
        let write = |hours: u32| {
            let now = NOW + Duration::from_secs(3600) * hours;
            write_if_due(&directory, &reader, "h1", SCHEDULE, &ChangeSearch::default(), now)
                .expect("written")
                .is_some()
        };
        assert!(!write(0), "no data yet");
        put(&mut store);
        assert_eq!([write(0), write(0), write(5)], [true, false, false], "nothing changed");
        put(&mut store);
        assert_eq!([write(5), write(5)], [true, false]);
        put(&mut store);
        fs::write(directory.join("20261120T000000Z-r9.tmp"), "half").expect("written");
        fs::write(directory.join("notes.txt"), "another file").expect("written");
        assert_eq!([write(5), write(6)], [false, true]);
        let names = names(&directory);
        assert_eq!(names, ["20261120T170000Z-r3.snap", "20261120T180000Z-r4.snap", "notes.txt"]);
        assert_eq!(inspect(&directory.join(&names[1])).expect("whole").revision.0, 4);
    }

    #[test]
    fn early_snapshots_follow_a_protection_and_keep_the_last_backup() {
        for protected in ["h1", "another"] {
            let folder = tempfile::tempdir().expect("tempdir");
            let directory = folder.path().join(layout::SNAPSHOTS);
            let mut is_saved = writer(folder.path());

            assert!(is_saved("k", 0));
            assert!(!is_saved("k", 1));

            assert!(is_saved(&protection::endpoint_key(protected).path(), 1));
            let minutes: Vec<u64> = (2..100).filter(|minute| is_saved("k", *minute)).collect();
            assert_eq!(minutes, [2, 4, 8, 16, 32, 64]);
            assert_eq!(names(&directory), ["20261120T120000Z-r2.snap", "20261120T130400Z-r67.snap"]);

            assert!(!is_saved(&protection::endpoint_key("a-later-host").path(), 100));
            assert!(is_saved("k", 124), "the interval is over");
            assert!(is_saved(&protection::endpoint_key("h1").path(), 125));
        }
    }

    #[test]
    fn bans_wait_for_the_interval_or_for_another_change() {
        let folder = tempfile::tempdir().expect("tempdir");
        let mut is_saved = writer(folder.path());
        let ban = ResourceKey::global(Kind::GlobalNetworkSet, "block-203.0.113.7.0a1b2c-sshd").path();
        assert!(is_saved(&protection::endpoint_key("h1").path(), 4));

        assert!(!is_saved("rule", 5), "the pause is not over");
        assert!(is_saved(&ban, 8), "the rule is not saved yet");

        let minutes: Vec<u64> = (9..100).filter(|minute| is_saved(&ban, *minute)).collect();
        assert_eq!(minutes, [68]);
    }

    #[test]
    fn snapshot_is_due_after_the_clock_was_set_back() {
        let newest = SnapshotName { at: NOW, revision: 5 };
        assert!(is_due(Some(&newest), 6, SCHEDULE.interval, NOW - Duration::from_secs(60)));
        assert!(!is_due(Some(&newest), 6, SCHEDULE.interval, NOW + Duration::from_secs(60)));
    }

    #[test]
    fn files_with_a_time_in_the_future_are_deleted_first() {
        let folder = tempfile::tempdir().expect("tempdir");
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(&folder.path().join("store"), options).expect("opened");
        let (directory, reader) = (folder.path().join(layout::SNAPSHOTS), store.reader());
        let mut write = |at: OffsetDateTime| {
            put(&mut store);
            write_if_due(&directory, &reader, "h1", SCHEDULE, &ChangeSearch::default(), at)
                .expect("written")
                .is_some()
        };
        let ahead = NOW + Duration::from_secs(365 * 24 * 3600);
        assert_eq!([write(ahead), write(ahead + SCHEDULE.interval)], [true, true]);
        // The clock is corrected.
        let minutes = |minutes: u64| NOW + Duration::from_secs(60 * minutes);
        assert_eq!([write(minutes(0)), write(minutes(1)), write(minutes(59))], [true, false, false]);
        assert_eq!(names(&directory), ["20261120T120000Z-r4.snap", "20271120T130000Z-r3.snap"]);
        assert_eq!([write(minutes(60)), write(minutes(61))], [true, false]);
        assert_eq!(names(&directory), ["20261120T120000Z-r4.snap", "20261120T130000Z-r7.snap"]);
    }

    #[test]
    fn file_name_has_time_and_revision() {
        let made = SnapshotName { at: NOW, revision: 1_000_000_007 };
        assert_eq!(made.file_name(), "20261120T120000Z-r1000000007.snap");
        assert_eq!(SnapshotName::parse(&made.file_name()), Some(made));
        for odd in
            ["20261120T120000Z.snap", "20261320T120000Z-r1.snap", "x-r1.snap", "20261120T120000Z-r.snap"]
        {
            assert_eq!(SnapshotName::parse(odd), None, "{odd}");
        }
    }
}
