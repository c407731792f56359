//! The last two enforced rulesets on disk, as nft scripts with checksums.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use appliance_resources::compact::CompactSort;
use tracing::{error, warn};

use crate::nft::{script, steps};
use crate::saved_ruleset::checksum::{self, RunningChecksum};
use crate::saved_ruleset::notes::Notes;
use crate::saved_ruleset::revision_file::{self, REVISION_FILE};

/// The last enforced ruleset.
pub const RULESET_FILE: &str = "ruleset.nft";

/// The ruleset before it. If rules were appended to the last one, it has these rules without their long lists instead.
pub const PREVIOUS_FILE: &str = "ruleset.previous.nft";

/// The next ruleset, while it is being written.
pub const NEW_FILE: &str = "ruleset.nft.new";

/// Why there is no usable script.
#[derive(Debug, thiserror::Error)]
pub enum ScriptFileError {
    /// A file exists but cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// No file contains a complete ruleset.
    #[error("{RULESET_FILE} and {PREVIOUS_FILE} in {} are damaged; restore one of them from a backup", directory.display())]
    Damaged {
        /// The state directory.
        directory: PathBuf,
    },
}

/// A script on disk.
#[derive(Clone, Debug)]
pub(crate) struct SavedScript {
    pub(super) path: PathBuf,
    /// The script without its checksum.
    pub(crate) text: String,
    /// Whether the checksum is correct.
    pub(super) valid: bool,
    /// Whether the file continues with damaged changes, which the text lacks.
    is_cut: bool,
}

impl SavedScript {
    fn is_newest(&self) -> bool {
        self.path.ends_with(RULESET_FILE)
    }

    /// The texts to load until nft accepts one. The second is for a kernel that lacks a module.
    pub(crate) fn attempts(&self) -> impl Iterator<Item = String> + Send {
        let plain = std::iter::once_with(|| script::with_stand_ins(&self.text));
        std::iter::once(self.text.clone()).chain(plain.flatten())
    }

    /// Logs an error if the script is not the last one or may be damaged.
    pub(crate) fn log_problem(&self) {
        let path = self.path.display();
        if !self.valid {
            error!("{path} has no valid checksum; it is loaded because there is no better ruleset");
        } else if !self.is_newest() {
            error!("the last ruleset is damaged; loading the one before it, {path}");
        } else if self.is_cut {
            error!("the end of {path} is damaged; loading it without the last changes");
        }
    }
}

/// All scripts on disk.
#[derive(Debug)]
pub(crate) struct SavedScripts {
    /// The best script first.
    pub(crate) scripts: Vec<SavedScript>,
    /// Whether the first script was the policy in the kernel when the program ended.
    pub(crate) match_kernel: bool,
    pub(crate) notes: Notes,
}

impl SavedScripts {
    pub(super) fn read(directory: &Path) -> Result<SavedScripts, ScriptFileError> {
        let scripts = read(directory)?;
        let newest = scripts.first().is_some_and(|best| best.valid && !best.is_cut && best.is_newest());
        let match_kernel = newest && revision_file::read(directory).is_some_and(|record| record.saved);
        Ok(SavedScripts { scripts, match_kernel, notes: Notes::read(directory) })
    }
}

/// Reads both scripts, the best one first: a valid checksum counts most, and then the age. A script without a valid checksum is used
/// only if it is complete, because nft would load its beginning as an empty table.
pub(super) fn read(directory: &Path) -> Result<Vec<SavedScript>, ScriptFileError> {
    let (mut scripts, mut problem) = (Vec::new(), None);
    for name in [RULESET_FILE, PREVIOUS_FILE] {
        let path = directory.join(name);
        match fs::read(&path) {
            Ok(bytes) => {
                let checksum::Checked { text, valid } = checksum::verify(&bytes);
                if !valid && let Some(beginning) = checksum::valid_beginning(&text) {
                    // If more than the last change of a script with steps is lost, the previous script has newer rules.
                    let valid =
                        !steps::has_several(beginning) || checksum::count(&text[beginning.len()..]) <= 2;
                    scripts.push(SavedScript { path, text: beginning.to_owned(), valid, is_cut: true });
                } else if valid || is_complete(&text) {
                    scripts.push(SavedScript { path, text, valid, is_cut: false });
                } else {
                    error!("{} is damaged", path.display());
                    problem = Some(ScriptFileError::Damaged { directory: directory.to_owned() });
                }
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(source) => {
                error!("cannot read {}: {source}", path.display());
                problem = Some(ScriptFileError::Read { path, source });
            }
        }
    }
    scripts.compact_sort_by_key(|script| !script.valid);
    match problem {
        Some(problem) if scripts.is_empty() => Err(problem),
        _ => Ok(scripts),
    }
}

/// Whether the last line closes the table.
fn is_complete(script: &str) -> bool {
    script.lines().rfind(|line| !line.starts_with('#')) == Some("}")
}

/// Replaces the last ruleset atomically. The old one becomes the previous one if its checksum is valid. After a crash
/// between the two renames, only the previous one exists.
pub(super) fn write(directory: &Path, text: &str) -> io::Result<RunningChecksum> {
    fs::create_dir_all(directory)?;
    sync_revision(directory)?;
    let path = directory.join(RULESET_FILE);
    let new = directory.join(NEW_FILE);

    // A partial file would take the last free space from the store.
    let written = write_new(&new, text).inspect_err(|_| drop(fs::remove_file(&new)))?;

    match fs::read(&path) {
        Ok(bytes) if checksum::verify(&bytes).valid => fs::rename(&path, directory.join(PREVIOUS_FILE))?,
        Ok(_) => warn!("{} has no valid checksum and is replaced", path.display()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warn!("cannot read {}, which is replaced: {error}", path.display()),
    }
    fs::rename(&new, &path)?;
    File::open(directory)?.sync_all()?;
    Ok(written)
}

/// Replaces the previous ruleset atomically.
pub(super) fn write_previous(directory: &Path, text: &str) -> io::Result<()> {
    let new = directory.join(NEW_FILE);

    write_new(&new, text).inspect_err(|_| drop(fs::remove_file(&new)))?;
    fs::rename(&new, directory.join(PREVIOUS_FILE))?;
    File::open(directory)?.sync_all()
}

fn write_new(path: &Path, text: &str) -> io::Result<RunningChecksum> {
    let mut file = File::create(path)?;
    let mut written = RunningChecksum::default();

    file.write_all(text.as_bytes())?;
    file.write_all(written.line_after(text).as_bytes())?;
    file.sync_all()?;
    Ok(written)
}

/// Flushes the file of the revision. Call it before a script is written, because the revision on disk must not be older than the
/// script.
pub(super) fn sync_revision(directory: &Path) -> io::Result<()> {
    if let Ok(revision) = File::open(directory.join(REVISION_FILE)) {
        revision.sync_all()?;
    }
    Ok(())
}
