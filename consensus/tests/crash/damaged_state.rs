//! Damages the database of a stopped member. The next start must repair it from an exported snapshot and the log,
//! without the loss of an acknowledged write.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use crate::{
    acks,
    folder::{Folder, check_exports, quarantined},
    rng::{Rng, seed},
    verify::verify,
    writer,
};

/// Answers before the writer is stopped. This is enough for several checkpoints and compactions of the log.
const ACKS_PER_ROUND: usize = 700;

/// Limit for the starts until the member runs.
const STARTS_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    Truncate,
    Garbage,
    /// The whole file is garbage. The kinds above can hit only unused space, but this one always needs a repair.
    Overwrite,
    Remove,
}

#[test]
fn damaged_database_is_repaired_from_snapshot_and_log() {
    damage_and_repair(1);
}

#[test]
#[ignore = "long: make test-all runs it"]
fn repaired_database_can_be_damaged_and_repaired_again() {
    damage_and_repair(4);
}

/// Each kind of damage hits its database this many times.
fn damage_and_repair(rounds: u64) {
    let mut rng = Rng::new(seed());
    let mut repaired = 0;
    for damage in [Damage::Flip, Damage::Truncate, Damage::Garbage, Damage::Overwrite, Damage::Remove] {
        let folder = Folder::new();
        let (data, acks) = (folder.path().join("data"), folder.path().join("acks"));
        let seen = folder.path().join("seen");
        for round in 1..=rounds {
            write_some(&data, &acks);
            check_exports(&data.join("store"))
                .unwrap_or_else(|error| panic!("{damage:?}, before the damage of round {round}: {error}"));
            let what = apply_damage(damage, &data.join("store"), &mut rng);
            verify(&data, &acks, &seen)
                .unwrap_or_else(|error| panic!("{damage:?}, round {round}, {what}: {error}"));
            repaired += usize::from(quarantined(&data.join("store")) > 0);
        }
    }
    eprintln!("damaged state: {repaired} of the starts repaired the database");
    assert!(repaired > 0, "no damage needed a repair");
}

fn write_some(data: &Path, acks: &Path) {
    let before = acks::count(acks);
    for _ in 0..STARTS_MAX {
        let mut writer = writer::spawn(data, acks);
        while writer.ended().is_none() {
            if acks::count(acks) >= before + ACKS_PER_ROUND {
                writer.kill();
                return;
            }
            thread::sleep(Duration::from_millis(20));
        }
        // The damaged page may not have been read at the start. Then the member stops when it reads the page, and the
        // next start must repair it.
        eprintln!("the member stopped: {}", writer::errors(acks));
    }
    panic!("the member stops at every start");
}

fn apply_damage(damage: Damage, store: &Path, rng: &mut Rng) -> String {
    let file = database_file(store);
    let mut bytes = fs::read(&file).expect("the database");
    let length = bytes.len() as u64;
    match damage {
        Damage::Flip => {
            for _ in 0..1 + rng.below(20) {
                bytes[rng.below(length) as usize] ^= 1 << rng.below(8);
            }
        }
        Damage::Truncate => bytes.truncate(rng.below(length) as usize),
        Damage::Garbage => {
            let from = rng.below(length) as usize;
            let end = (from + 65_536).min(bytes.len());
            bytes[from..end].iter_mut().for_each(|byte| *byte = rng.below(256) as u8);
        }
        Damage::Overwrite => bytes.fill_with(|| rng.below(256) as u8),
        Damage::Remove => {
            fs::remove_dir_all(file.parent().expect("its directory")).expect("remove the database");
            return "removed".to_owned();
        }
    }
    fs::write(&file, bytes).expect("write the damaged database");
    format!("{} of {length} bytes", file.display())
}

/// Finds sled's main file, which is named `db`, outside of the quarantine directories.
fn database_file(store: &Path) -> PathBuf {
    let mut folders = vec![store.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the store").map(|entry| entry.expect("an entry").path()) {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if entry.is_dir() && !name.starts_with("quarantine") {
                folders.push(entry);
            } else if name == "db" && entry.is_file() {
                return entry;
            }
        }
    }
    panic!("no database below {}", store.display());
}
