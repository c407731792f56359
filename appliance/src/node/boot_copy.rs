//! Copies the saved ruleset to where the boot unit finds it, if the data directory is on a file system of its own.
//!
//! The boot unit, `appliance-firewall.service`, loads the last ruleset before the network starts. It cannot wait for a volume that needs
//! the network, so it then reads this copy. The node's unit provides the folder for the copy as its second `StateDirectory`.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use appliance_cluster::data_dir::layout::DATAPLANE;
use appliance_dataplane::saved_ruleset::{BootFolders, NEW_FILE, RULESET_FILE};

/// The copy can be older than the saved ruleset by this time.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is aborted. `boot_folders` receives the errors.
pub(super) async fn run(data_dir: PathBuf, boot_folders: BootFolders) {
    let folders = std::env::var_os("STATE_DIRECTORY").unwrap_or_default();
    let Some(folder) = std::env::split_paths(&folders).find(|folder| folder.ends_with("appliance-boot"))
    else {
        return std::future::pending().await;
    };

    let saved = data_dir.join(DATAPLANE).join(RULESET_FILE);
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let needs_copy = device(&data_dir) != device(&folder);
    if !needs_copy || !saved.exists() {
        // The data was moved or deleted, so an earlier copy has a policy that no longer applies.
        let _ = fs::remove_file(folder.join(RULESET_FILE));
    }
    if !needs_copy {
        return std::future::pending().await;
    }

    let mut copier = Copier { saved, folder, copied: None, boot_folders };
    loop {
        let update = tokio::task::spawn_blocking(move || {
            copier.update();
            copier
        });
        let Ok(updated) = update.await else { return };
        copier = updated;
        tokio::time::sleep(INTERVAL).await;
    }
}

struct Copier {
    saved: PathBuf,
    folder: PathBuf,
    /// The file that was copied last, open at the position up to which it is copied. While it is open, no other file gets its inode, so the
    /// inode shows whether the saved ruleset was replaced.
    copied: Option<File>,
    boot_folders: BootFolders,
}

impl Copier {
    /// Brings the copy up to date, and reports whether that has worked.
    fn update(&mut self) {
        // After an error, copy the whole file again, because only that proves that the error is over.
        if self.boot_folders.has_error(&self.folder) {
            self.copied = None;
        }
        let is_new_copy = self.copied.is_none();

        // Report success only for a whole copy. A call that found nothing to copy must not clear an error that a check of the folder has
        // reported meanwhile.
        let error = self.copy_changes().err();
        if is_new_copy || error.is_some() {
            self.boot_folders.set_error(&self.folder, error.as_ref());
        }
    }

    /// Copies what has changed. The node appends some changes to the saved ruleset, and replaces the file for the others. The copy does
    /// the same.
    fn copy_changes(&mut self) -> io::Result<()> {
        let mut saved = match File::open(&self.saved) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            saved => saved?,
        };
        let metadata = saved.metadata()?;
        let path = self.folder.join(RULESET_FILE);

        // If it is still the same file, append its new bytes to the copy.
        if let Some(mut copied) = self.copied.take()
            && copied.metadata()?.ino() == metadata.ino()
        {
            if copied.stream_position()? < metadata.len() {
                let mut copy = File::options().append(true).open(&path)?;
                io::copy(&mut copied, &mut copy)?;
                copy.sync_all()?;
            }
            self.copied = Some(copied);
            return Ok(());
        }

        // Otherwise replace the whole copy.
        let temporary = self.folder.join(NEW_FILE);
        let mut new = File::create(&temporary)?;
        io::copy(&mut saved, &mut new)?;
        new.sync_all()?;
        fs::rename(&temporary, &path)?;
        self.copied = Some(saved);
        Ok(())
    }
}

/// Copies once more when the node stops, because a reboot can follow a change at once.
impl Drop for Copier {
    fn drop(&mut self) {
        self.update();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn copy_follows_appends_and_replacements_until_the_end() {
        let folder = tempfile::tempdir().unwrap();
        let [saved, copy, next] = ["saved", RULESET_FILE, "next"].map(|name| folder.path().join(name));
        let mut copier = Copier {
            saved: saved.clone(),
            folder: folder.path().to_owned(),
            copied: None,
            boot_folders: BootFolders::default(),
        };
        fs::write(&saved, "table").unwrap();
        copier.update();
        let inode = fs::metadata(&copy).unwrap().ino();
        File::options().append(true).open(&saved).unwrap().write_all(b", ban").unwrap();
        copier.update();
        assert_eq!(fs::read_to_string(&copy).unwrap(), "table, ban");
        assert_eq!(fs::metadata(&copy).unwrap().ino(), inode);

        fs::write(&next, "another table").unwrap();
        fs::rename(&next, &saved).unwrap();
        drop(copier);
        assert_eq!(fs::read_to_string(&copy).unwrap(), "another table");
    }
}
