//! Replaces the content of a data directory for a restore or a recovery. A crash leaves either the old or the new content, never a mixture.
//!
//! ```text
//! restoring/            the new content while it is built: store, wal, identity.json, and perhaps pki
//! restoring/ready.json  the new content is complete and durable; from now on the replacement is always finished
//! quarantine-<time>/    the old content; nothing is deleted
//! ```
//!
//! After a crash, [`finish`] completes the replacement, or removes `restoring/` if it has no `ready.json`. The
//! identity is moved last: until then the new store belongs to another cluster than the identity, and no node opens
//! it. Callers hold the lock of the directory.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::layout;

/// Marks the new content as complete.
const READY: &str = "ready.json";

/// New content, in the order in which it is moved. The identity must be last.
const NEW: [&str; 5] =
    [layout::PKI, layout::STORE, layout::WAL, layout::FORCE_NEW_CLUSTER_DONE, layout::IDENTITY];

/// Old content without a replacement: addresses, unfinished downloads and requests of the old member.
const OLD: [&str; 5] =
    [layout::PEERS, layout::INCOMING, layout::RECOVER_REQUEST, layout::RESEED_REQUEST, layout::JOIN];

/// Old content that is moved away only if the new cluster has a new certificate authority.
const OLD_KEYS: [&str; 2] = [layout::PKI, layout::ADMIN_KUBECONFIG];

/// Upper limit for quarantine directories of the same second.
const NAMES_MAX: u32 = 100;

/// Why the content was not replaced.
#[derive(Debug, thiserror::Error)]
#[error("{0}; no data was deleted. Correct the cause, then repeat the command or start the node")]
pub(crate) struct StagingError(#[from] FileError);

/// `ready.json`
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ready {
    /// The name of the directory for the old content.
    quarantine: String,
    /// Whether the old keys are moved there, too.
    new_keys: bool,
}

/// New content that is being built.
#[derive(Debug)]
pub(crate) struct Staging {
    data_dir: PathBuf,
    path: PathBuf,
}

impl Staging {
    /// Creates an empty directory for the new content.
    pub(crate) fn begin(data_dir: &Path) -> Result<Staging, StagingError> {
        let path = data_dir.join(layout::STAGING);
        files::remove_directory(&path)?;
        files::create_directory(&path)?;
        Ok(Staging { data_dir: data_dir.to_owned(), path })
    }

    /// The directory for the new content.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the old content by the new. Returns the directory with the old content, if there was any.
    pub(crate) fn commit(self, new_keys: bool, now: OffsetDateTime) -> Result<Option<PathBuf>, StagingError> {
        for path in NEW.map(|name| self.path.join(name)) {
            if files::exists(&path)? {
                files::sync(&path)?;
            }
        }
        files::sync(&self.path)?;

        let ready = Ready { quarantine: unused_name(&self.data_dir, now), new_keys };
        files::write_json(&self.path.join(READY), &ready)?;
        finish(&self.data_dir)
    }
}

/// Completes an interrupted replacement, or removes one that was not ready. Returns the directory with the old content.
pub(crate) fn finish(data_dir: &Path) -> Result<Option<PathBuf>, StagingError> {
    let staging = data_dir.join(layout::STAGING);
    let Some(ready) = files::read_json::<Ready>(&staging.join(READY))? else {
        files::remove_directory(&staging)?;
        return Ok(None);
    };

    let quarantine = data_dir.join(&ready.quarantine);
    for name in OLD.iter().chain(OLD_KEYS.iter().filter(|_| ready.new_keys)) {
        move_to_quarantine(data_dir, &quarantine, name)?;
    }

    for name in NEW {
        let new = staging.join(name);
        // After a crash some of the new content is in place already, and must stay there.
        if files::exists(&new)? {
            move_to_quarantine(data_dir, &quarantine, name)?;
            files::rename(&new, &data_dir.join(name))?;
        }
    }
    files::remove_directory(&staging)?;
    Ok(files::exists(&quarantine)?.then_some(quarantine))
}

fn move_to_quarantine(data_dir: &Path, quarantine: &Path, name: &str) -> Result<(), FileError> {
    let path = data_dir.join(name);
    if files::exists(&path)? {
        files::create_directory(quarantine)?;
        files::rename(&path, &quarantine.join(name))?;
    }
    Ok(())
}

/// A name for the quarantine directory: the prefix and the time, with a number if that name exists.
fn unused_name(data_dir: &Path, now: OffsetDateTime) -> String {
    let base = format!("{}{}", layout::QUARANTINE_PREFIX, layout::format_time(now));
    let mut names = std::iter::once(base.clone()).chain((2..NAMES_MAX).map(|n| format!("{base}-{n}")));
    names.find(|name| !data_dir.join(name).exists()).unwrap_or(base)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use time::macros::datetime;

    use super::*;

    const NOW: OffsetDateTime = datetime!(2026-11-20 16:45:10 UTC);

    const FILES: [&str; 3] = ["store/data", "wal/data", "identity.json"];

    fn write(directory: &Path, content: &str) {
        for folder in ["store", "wal"] {
            fs::create_dir_all(directory.join(folder)).expect("folder");
        }
        for file in FILES {
            fs::write(directory.join(file), content).expect("file");
        }
    }

    fn read(directory: &Path) -> [String; 3] {
        FILES.map(|file| fs::read_to_string(directory.join(file)).unwrap_or_default())
    }

    /// The directory of an old node, and the complete content of a new one.
    fn old_and_new() -> (tempfile::TempDir, Staging) {
        let folder = tempfile::tempdir().expect("tempdir");
        write(folder.path(), "old");
        for file in ["peers.json", "reseed", "join.json"] {
            fs::write(folder.path().join(file), "old").expect("file");
        }
        fs::create_dir(folder.path().join("pki")).expect("pki");
        fs::write(folder.path().join("ruleset.nft"), "policy").expect("ruleset");
        let staging = Staging::begin(folder.path()).expect("begun");
        write(staging.path(), "new");
        (folder, staging)
    }

    #[test]
    fn commit_moves_the_old_content_to_the_quarantine() {
        for new_keys in [false, true] {
            let (folder, staging) = old_and_new();
            let quarantine =
                staging.commit(new_keys, NOW).expect("committed").expect("there was old content");

            assert_eq!(quarantine, folder.path().join("quarantine-20261120T164510Z"));
            assert_eq!(read(folder.path()), ["new"; 3]);
            assert_eq!(read(&quarantine), ["old"; 3]);
            for name in ["peers.json", "reseed", "join.json"] {
                assert!(quarantine.join(name).exists() && !folder.path().join(name).exists(), "{name}");
            }
            assert_eq!(folder.path().join("pki").exists(), !new_keys);
            assert!(folder.path().join("ruleset.nft").exists(), "the policy stays");
            assert!(!folder.path().join(layout::STAGING).exists());
            assert_eq!(finish(folder.path()).expect("nothing to do"), None);
        }
    }

    #[test]
    fn crash_before_commit_keeps_the_old_content() {
        let (folder, staging) = old_and_new();
        drop(staging);
        assert_eq!(finish(folder.path()).expect("removed"), None);
        assert_eq!(read(folder.path()), ["old"; 3]);
        assert!(!folder.path().join(layout::STAGING).exists());
    }

    #[test]
    fn crash_between_any_two_moves_is_completed_by_the_next_start() {
        let moves: [(&str, &str); 7] = [
            ("peers.json", "quarantine/peers.json"),
            ("store", "quarantine/store"),
            ("restoring/store", "store"),
            ("wal", "quarantine/wal"),
            ("restoring/wal", "wal"),
            ("identity.json", "quarantine/identity.json"),
            ("restoring/identity.json", "identity.json"),
        ];
        for done in 0..=moves.len() {
            let (folder, staging) = old_and_new();
            let ready = Ready { quarantine: "quarantine".to_owned(), new_keys: false };
            fs::write(staging.path().join(READY), serde_json::to_vec(&ready).expect("json")).expect("ready");
            fs::create_dir(folder.path().join("quarantine")).expect("quarantine");
            for (from, to) in &moves[..done] {
                fs::rename(folder.path().join(from), folder.path().join(to)).expect("moved");
            }
            let quarantine = finish(folder.path()).expect("finished").expect("there");
            assert_eq!(read(folder.path()), ["new"; 3]);
            assert_eq!(read(&quarantine), ["old"; 3]);
            assert!(!folder.path().join(layout::STAGING).exists(), "after {done} moves");
        }
    }

    #[test]
    fn two_commits_in_one_second_have_two_quarantines() {
        let (folder, staging) = old_and_new();
        staging.commit(false, NOW).expect("committed");
        let again = Staging::begin(folder.path()).expect("begun");
        write(again.path(), "newer");
        let second = again.commit(false, NOW).expect("committed").expect("there was old content");
        assert!(second.ends_with("quarantine-20261120T164510Z-2"), "{}", second.display());
        assert_eq!(read(&second), ["new"; 3]);
    }
}
