//! Writes a snapshot file periodically, for `appliance ctl snapshot restore`.
//!
//! The files are `<data-dir>/snapshots/<UTC time>-r<revision>.snap`. Every member writes its own, and keeps the
//! newest ones. The interval counts from the newest file, so a node that restarts often still writes them. Files with
//! a time in the future were written with a wrong clock: they do not count, and are deleted first.

use std::path::{Path, PathBuf};
use std::time::Duration;

use appliance_storage::{Reader, Revision};
use time::OffsetDateTime;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;
use crate::recovery::OperatorError;

const SUFFIX: &str = ".snap";

/// How often the age of the newest file is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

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

/// The revisions in the names of all files.
pub(crate) fn revisions(data_dir: &Path) -> Vec<Revision> {
    let names = list(&data_dir.join(layout::SNAPSHOTS), OffsetDateTime::now_utc()).unwrap_or_default();
    names.into_iter().map(|name| Revision(name.revision)).collect()
}

/// Runs until it is aborted.
pub async fn run(data_dir: PathBuf, reader: Reader, schedule: Schedule) {
    let directory = data_dir.join(layout::SNAPSHOTS);
    let mut ticks = tokio::time::interval(CHECK_INTERVAL.min(schedule.interval));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut failed = false;
    loop {
        ticks.tick().await;
        let (directory, reader) = (directory.clone(), reader.clone());
        let now = OffsetDateTime::now_utc();
        let write = move || write_if_due(&directory, &reader, schedule, now);
        let written = tokio::task::spawn_blocking(write).await.unwrap_or_else(|panic| Err(panic.into()));
        let was_failing = std::mem::replace(&mut failed, written.is_err());
        match written {
            Ok(Some(file)) => tracing::info!("wrote snapshot {}", file.display()),
            Ok(None) => {}
            // One warning, not one every half minute.
            Err(error) if !was_failing => tracing::warn!("cannot write a snapshot: {error}; trying again"),
            Err(error) => tracing::debug!("cannot write a snapshot: {error}"),
        }
    }
}

/// Writes a snapshot if the newest is old enough and has another revision, and deletes the oldest files.
fn write_if_due(
    directory: &Path,
    reader: &Reader,
    schedule: Schedule,
    now: OffsetDateTime,
) -> Result<Option<PathBuf>, OperatorError> {
    files::create_directory(directory)?;
    let mut names = list(directory, now)?;
    // A node that has just joined has no data yet.
    if reader.records() == 0 || !is_due(names.last(), reader.revision().0, schedule.interval, now) {
        return Ok(None);
    }
    let snapshot = reader.snapshot()?;
    let newest = SnapshotName { at: now, revision: snapshot.history_hash().revision.0 };
    let path = directory.join(newest.file_name());
    snapshot.save(&path)?;
    names.push(newest);
    for old in names.iter().rev().skip(schedule.keep) {
        files::remove(&directory.join(old.file_name()))?;
    }
    Ok(Some(path))
}

/// If all files have a time in the future, a snapshot is due: the clock was corrected.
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
    names.sort_by_key(|name| (name.at <= now, name.at, name.revision));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use appliance_storage::{Author, Command, Key, Op, Store, StoreOptions, inspect};
    use time::macros::datetime;

    use super::*;

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);
    const SCHEDULE: Schedule = Schedule { interval: Duration::from_secs(3600), keep: 2 };

    fn put(store: &mut Store) {
        let index = store.applied_index() + 1;
        let author =
            Author { name: "a".into(), source: String::new(), reason: String::new(), time: 0, request: None };
        let then = vec![Op::Put { key: Key::from("k"), value: index.to_string().into_bytes() }];
        let command = Command::Txn { author, compare: vec![], then, otherwise: vec![] };
        store.apply(&[(index, Some(command))]).expect("applied");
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
            write_if_due(&directory, &reader, SCHEDULE, now).expect("written").is_some()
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
            write_if_due(&directory, &reader, SCHEDULE, at).expect("written").is_some()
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
