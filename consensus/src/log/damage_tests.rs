//! Tests with damaged log files. A log may lose only an incomplete last write, which was never acknowledged. With any
//! other damage it must not open.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use proptest::prelude::*;
use raft::eraftpb::{Entry, HardState};
use raft::{GetEntriesContext, Storage};
use tempfile::TempDir;

use crate::config::Config;
use crate::error::{StartError, WalError};
use crate::log::Log;
use crate::log::wal::Wal;
use crate::sim::disk::{Disk, Image};
use crate::sim::rng::Rng;

/// Small files, so that a few hundred entries fill several.
const FILE_BYTES: u64 = 32 * 1_024;

/// Bytes before the first record of a file.
const FILE_HEADER_BYTES: usize = 69;

/// Writes a log with the entries 2 to `last`, each with its own fsync.
fn written(last: u64) -> (TempDir, Config) {
    let folder = TempDir::new().unwrap();
    let config = Config { wal_file_bytes: FILE_BYTES, ..Config::new(1, folder.path()) };
    let mut log = Log::open(&config, &[1], 0).unwrap();
    for index in 2..=last {
        append(&mut log, index);
    }
    (folder, config)
}

fn append(log: &mut Log, index: u64) {
    log.append(&[entry(index)], Some(&hard_state())).unwrap();
}

fn entry(index: u64) -> Entry {
    Entry { index, term: 2, data: format!("{index:-<400}").into(), ..Entry::default() }
}

fn hard_state() -> HardState {
    HardState { term: 2, commit: 1, ..HardState::default() }
}

/// Copies a log with 150 entries. To write it again for each case would take a minute of fsyncs.
fn copied() -> (TempDir, Config) {
    static TEMPLATE: LazyLock<(TempDir, Config)> = LazyLock::new(|| written(150));
    let folder = TempDir::new().unwrap();
    let config = Config { data_dir: folder.path().to_owned(), ..TEMPLATE.1.clone() };
    fs::create_dir(config.wal_dir()).unwrap();
    for file in fs::read_dir(TEMPLATE.1.wal_dir()).unwrap().map(|file| file.unwrap()) {
        fs::copy(file.path(), config.wal_dir().join(file.file_name())).unwrap();
    }
    (folder, config)
}

/// Opens the log for a state with `applied` entries, reads all later ones, and returns the last index.
fn open(config: &Config, applied: u64) -> Result<u64, StartError> {
    let mut log = Log::open(config, &[1], applied)?;
    log.check_against(applied)?;
    let (first, last) = (applied + 1, log.last());
    if first <= last {
        let read = log.entries(first, last + 1, None, GetEntriesContext::empty(false)).unwrap();
        assert_eq!(read, (first..=last).map(entry).collect::<Vec<Entry>>(), "an entry changed");
    }
    Ok(last)
}

/// The files of the log in ascending order.
fn files(config: &Config) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(config.wal_dir())
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "raftlog"))
        .collect();
    files.sort();
    files
}

fn change(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

#[test]
fn last_write_cut_at_any_byte_loses_only_its_own_entry() {
    let (_folder, config) = written(5);
    let file = files(&config).pop().unwrap();
    let before = fs::read(&file).unwrap().len();
    append(&mut Log::open(&config, &[1], 1).unwrap(), 6);
    let whole = fs::read(&file).unwrap();
    assert!(whole.len() - before > 400);
    for torn in (before..whole.len()).step_by(7) {
        // Zeros follow, because raft-engine allocates the file in advance.
        let mut bytes = whole[..torn].to_vec();
        bytes.resize(whole.len() + 4_096, 0);
        fs::write(&file, &bytes).unwrap();
        assert_eq!(open(&config, 1).unwrap(), 5, "cut at byte {torn}");
    }
    for lost in [0, 64, 200] {
        // The disk has a later sector, but not an earlier one.
        fs::write(&file, &whole).unwrap();
        change(&file, |bytes| bytes[before + lost..before + lost + 64].fill(0));
        assert_eq!(open(&config, 1).unwrap(), 5, "64 bytes lost at {lost}");
    }
}

/// A random bit is seldom in the header of a file, so this test tries all of them.
#[test]
fn flipped_bit_in_the_header_of_a_file_is_refused() {
    let (_folder, config) = written(5);
    let file = files(&config).pop().unwrap();
    // After a crash, the file ends with zeros.
    let whole = [fs::read(&file).unwrap(), vec![0; 4_096]].concat();
    for (at, bit) in (0..FILE_HEADER_BYTES).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        fs::write(&file, &whole).unwrap();
        change(&file, |bytes| bytes[at] ^= 1 << bit);
        let opened = open(&config, 1);
        let is_refused = opened.as_ref().is_err_and(|error| error.to_string().contains("is damaged at byte"));
        assert!(is_refused, "bit {bit} of byte {at}: {opened:?}");
    }
}

#[test]
fn record_that_seems_compressed_is_refused() {
    let (_folder, config) = written(5);
    let file = files(&config).pop().unwrap();
    let compression = fs::read(&file).unwrap().len() + 7;
    append(&mut Log::open(&config, &[1], 1).unwrap(), 6);
    change(&file, |bytes| bytes[compression] = 1);

    let error = open(&config, 1).unwrap_err();

    assert!(error.to_string().contains(&format!("is damaged at byte {compression}")), "{error}");
}

#[test]
fn log_continues_after_an_incomplete_write() {
    let (_folder, config) = written(5);
    let file = files(&config).pop().unwrap();
    change(&file, |bytes| bytes.truncate(bytes.len() - 100));
    assert_eq!(open(&config, 1).unwrap(), 4);

    append(&mut Log::open(&config, &[1], 1).unwrap(), 5);
    assert_eq!(open(&config, 1).unwrap(), 5);
}

/// raft-engine continues such a file with the header of its version 1, which has no alignment.
#[test]
fn log_continues_in_a_file_that_lost_its_header() {
    let (_folder, config) = written(5);
    fs::write(config.wal_dir().join("0000000000000002.raftlog"), [0; 4_096]).unwrap();

    append(&mut Log::open(&config, &[1], 1).unwrap(), 6);

    assert_eq!(open(&config, 1).unwrap(), 6);
}

#[test]
fn missing_file_is_refused() {
    for missing in 0..3 {
        let (_folder, config) = written(250);
        let files = files(&config);
        assert!(files.len() > 3, "{files:?}");
        fs::remove_file(&files[missing]).unwrap();
        let error = open(&config, 1).unwrap_err();
        assert!(error.to_string().contains("missing"), "{error}");
    }
}

#[test]
fn missing_newest_file_is_detected_by_a_newer_state() {
    let (_folder, config) = written(250);
    fs::remove_file(files(&config).pop().unwrap()).unwrap();

    let error = open(&config, 250).unwrap_err();

    assert!(matches!(error, StartError::LogBehindState { applied: 250, .. }), "{error}");
}

#[test]
fn failed_sync_is_fatal_and_keeps_earlier_entries() {
    let folder = TempDir::new().unwrap();
    let disk = Disk::mount(folder.path(), &Image::default(), Rng::for_simulation(0));
    let mut wal = Wal::open(folder.path(), FILE_BYTES).unwrap();
    wal.stage_entries(&[entry(2)]).unwrap();
    wal.commit().unwrap();

    disk.set_sync_fails(true);
    wal.stage_entries(&[entry(3)]).unwrap();
    let error = wal.commit().unwrap_err();
    assert!(error.to_string().contains("input/output error"), "{error}");

    disk.set_sync_fails(false);
    drop(wal);
    let wal = Wal::open(folder.path(), FILE_BYTES).unwrap();
    assert_eq!(wal.entries(2, 3, None).unwrap(), [entry(2)]);
    Disk::unmount(folder.path());
}

#[test]
fn file_in_place_of_the_directory_is_named_in_the_error() {
    let folder = TempDir::new().unwrap();
    let blocked = folder.path().join("blocked");
    fs::write(&blocked, "not a directory").unwrap();

    let error = Wal::open(&blocked, FILE_BYTES).err().unwrap();

    assert!(error.to_string().contains("blocked"), "{error}");
}

#[test]
fn error_of_the_operating_system_is_no_damage() {
    let (_folder, config) = written(5);
    let open = || Wal::open(&config.wal_dir(), FILE_BYTES);
    let first = open().unwrap();
    let locked = open().err().unwrap();
    assert!(matches!(locked, WalError::System { .. }), "{locked}");
    drop(first);

    let lock = config.wal_dir().join("LOCK");
    fs::remove_file(&lock).unwrap();
    fs::create_dir(&lock).unwrap();
    let refused = open().err().unwrap();
    assert!(matches!(refused, WalError::System { .. }), "{refused}");
}

#[test]
fn files_are_deleted_after_a_compaction_and_the_records_stay() {
    let (_folder, config) = written(600);
    let before = files(&config).len();
    let mut log = Log::open(&config, &[1], 1).unwrap();
    log.check_against(600).unwrap();
    log.compact_to(590).unwrap();
    drop(log);

    assert!(files(&config).len() <= 2, "{before} files before, {} after", files(&config).len());
    assert_eq!(open(&config, 590).unwrap(), 600);
    let log = Log::open(&config, &[1], 590).unwrap();
    assert_eq!(log.initial_state().unwrap().conf_state.voters, [1]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    /// After one flipped bit, all entries exist, or only the last one is missing, or the log does not open. No entry
    /// is changed.
    #[test]
    fn flipped_bit_is_detected_or_loses_only_the_last_entry(at in any::<prop::sample::Index>(), bit in 0..8u8) {
        let (_folder, config) = copied();
        let files = files(&config);
        let sizes: Vec<usize> = files.iter().map(|file| fs::metadata(file).unwrap().len() as usize).collect();
        let mut at = at.index(sizes.iter().sum());
        let mut file = 0;
        while at >= sizes[file] {
            at -= sizes[file];
            file += 1;
        }
        change(&files[file], |bytes| bytes[at] ^= 1 << bit);
        match open(&config, 1) {
            Ok(last) => prop_assert!(last >= 149, "opened with {last} of 150 after a flip in file {file} at {at}"),
            Err(error) => prop_assert!(!error.to_string().is_empty()),
        }
    }

    /// If the newest file is truncated, the first entries stay, and a newer state refuses the log.
    #[test]
    fn truncated_log_keeps_its_first_entries(at in any::<prop::sample::Index>()) {
        let (_folder, config) = copied();
        let file = files(&config).pop().unwrap();
        change(&file, |bytes| bytes.truncate(at.index(bytes.len())));
        let last = open(&config, 1).unwrap();
        prop_assert!(last < 150);
        prop_assert!(matches!(open(&config, 150), Err(StartError::LogBehindState { .. })), "a state with 150 entries");
    }
}
