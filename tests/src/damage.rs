//! Finds and damages the files of a data directory.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::rng::Rng;

/// The files with this extension, the oldest first.
pub fn listed(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("list a directory");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|file| file.extension().is_some_and(|found| found == extension));
    files.sort_by_key(|file| {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        (name.len(), name)
    });
    files
}

/// One byte of each block with this length is damaged. Every record, page and frame is longer.
const DAMAGE_EVERY: usize = 64;

/// Flips bits in the whole written part of a file. Log files end with unused zeros.
pub fn flip_bits(path: &Path, rng: &mut Rng) {
    let file = OpenOptions::new().write(true).open(path).expect("open the file");
    let whole = fs::read(path).expect("read the file");
    let written = whole.iter().rposition(|byte| *byte != 0).expect("something is written") + 1;
    for begin in (0..written).step_by(DAMAGE_EVERY) {
        let length = DAMAGE_EVERY.min(written - begin);
        let at = begin + usize::try_from(rng.below(length as u64)).expect("small");
        file.write_all_at(&[whole[at] ^ 0x55], at as u64).expect("flip a byte");
    }
    eprintln!("damaged {written} bytes of {}", path.display());
}
