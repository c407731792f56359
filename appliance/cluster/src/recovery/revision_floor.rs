//! Calculates the *revision floor*: the revision above which a cluster starts when it is created from the data of an earlier one.
//!
//! A client must never see the same revision twice with different data. The revision of the snapshot is not enough as a floor, because an
//! older file may be restored after a newer one. So the floor is at least the highest revision in the data directory. Other hosts may have
//! restored the same file, so the floor is also at least the highest revision that any cluster can have reached by this time.

use std::path::{Path, PathBuf};

use appliance_storage::{Revision, Store, StoreOptions, inspect_head};
use time::OffsetDateTime;
use time::macros::datetime;

use crate::data_dir::files;
use crate::data_dir::layout;
use crate::recovery::periodic_snapshots;

/// An upper bound for the long-term write rate of any cluster.
const REVISIONS_PER_SECOND: u64 = 10_000;

/// A time before the first cluster existed.
const EPOCH: OffsetDateTime = datetime!(2020-01-01 00:00 UTC);

/// The highest number that every JSON parser reads exactly. A file with a higher revision is damaged.
const REVISION_MAX: u64 = 1 << 53;

/// The floor for this data directory, whose lock the caller must hold. Files that cannot be read are ignored.
pub(crate) fn find(data_dir: &Path, now: OffsetDateTime) -> Revision {
    in_directory(data_dir).max(by_time(now))
}

/// The highest revision of the store, of its snapshots, and of the stores that were moved aside.
fn in_directory(data_dir: &Path) -> Revision {
    let store_snapshots = all_stores(data_dir).flat_map(|store| snapshot_revisions(&store));
    // The names of periodic snapshots contain the revision, so damaged files count, too.
    let periodic = periodic_snapshots::revisions(data_dir);
    let revisions = store_snapshots.chain(store_revision(data_dir)).chain(periodic);
    revisions.filter(|revision| revision.0 <= REVISION_MAX).max().unwrap_or(Revision::ZERO)
}

/// The revision of a cluster that has written at the highest rate since `EPOCH`.
fn by_time(now: OffsetDateTime) -> Revision {
    let seconds = u64::try_from((now - EPOCH).whole_seconds()).unwrap_or(0);
    Revision(seconds.saturating_mul(REVISIONS_PER_SECOND).min(REVISION_MAX))
}

/// The store in use, and those that a restore or reseed moved aside.
fn all_stores(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let old = [layout::QUARANTINE_PREFIX, layout::SET_ASIDE_PREFIX]
        .into_iter()
        .flat_map(|prefix| files::with_prefix(data_dir, prefix).unwrap_or_default());
    std::iter::once(data_dir.to_owned()).chain(old).map(|directory| directory.join(layout::STORE))
}

fn snapshot_revisions(store: &Path) -> Vec<Revision> {
    let snapshots = files::with_prefix(&store.join(layout::STORE_SNAPSHOTS), "").unwrap_or_default();
    snapshots.iter().filter_map(|file| inspect_head(file).ok()).map(|info| info.revision).collect()
}

/// The revision of the store in use. This opens the store, and thereby repairs it if it is damaged.
fn store_revision(data_dir: &Path) -> Option<Revision> {
    let path = data_dir.join(layout::STORE);
    if !path.is_dir() {
        return None;
    }
    let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
    match Store::open(&path, options) {
        Ok(store) => Some(store.reader().revision()),
        Err(error) => {
            tracing::warn!(
                "cannot read the revision of the store: {error}; using the revisions of its snapshots"
            );
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn damaged_files_and_impossible_revisions_are_ignored() {
        let folder = tempfile::tempdir().expect("tempdir");
        assert_eq!(in_directory(folder.path()), Revision::ZERO);
        assert!(!folder.path().join(layout::STORE).exists(), "no store is created");
        for directory in ["store/snapshots", "snapshots", "quarantine-20261120T164510Z/store/snapshots"] {
            fs::create_dir_all(folder.path().join(directory)).expect("made");
            fs::write(folder.path().join(directory).join("5.snapshot"), "damaged").expect("written");
        }
        assert!(in_directory(folder.path()) <= Revision::FIRST);
        let file = |name: &str| fs::write(folder.path().join("snapshots").join(name), "").expect("written");
        file("20261120T120000Z-r18446744073709551615.snap");
        file("20261120T110000Z-r1000000007.snap");
        assert_eq!(in_directory(folder.path()), Revision(1_000_000_007));
    }

    #[test]
    fn revision_by_time_increases_and_stays_exact_in_json() {
        let at = |year| {
            let day = time::Date::from_ordinal_date(year, 1).expect("a day");
            OffsetDateTime::new_utc(day, time::Time::MIDNIGHT)
        };
        assert_eq!(by_time(at(1970)), Revision::ZERO);
        assert_eq!(by_time(at(2021)).0, 366 * 86_400 * REVISIONS_PER_SECOND);
        assert!(by_time(at(9999)).0 < REVISION_MAX);
    }
}
