//! Writes the state files in the background, so that a slow or hanging disk does not stop enforcement.
//!
//! Each file has a task that writes the newest value, one write at a time. The writes run on threads that nothing else
//! uses: name lookups and other blocking work of the process cannot delay them. A failed save is repeated until it succeeds.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::warn;

use crate::nft::Ruleset;
use crate::rule_renderer::samples;
use crate::saved_ruleset::boot_folders::BootFolders;
use crate::saved_ruleset::last_script::LastScript;
use crate::saved_ruleset::notes::Notes;
use crate::saved_ruleset::revision_file::{self, RevisionRecord};
use crate::saved_ruleset::script_files::SavedScripts;

/// How long a change of the kernel waits for its revision to be written.
const REVISION_TIMEOUT: Duration = Duration::from_millis(200);

/// How long reading the saved scripts may take.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the end of the program waits for the last writes.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed save. It doubles up to the limit, because each attempt may write a large file.
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// One thread each for the revision, the ruleset and reading.
const THREADS: usize = 3;

/// The newest change of the kernel's table.
#[derive(Clone, Copy, Debug, Default)]
struct Change {
    /// Counts the changes, because several can have the same revision.
    number: u64,
    record: RevisionRecord,
    /// Whether it is the first change since the last save. Only then may the probe of the folders allocate a file.
    is_first_unsaved: bool,
}

/// Writes the revision and the ruleset.
pub(crate) struct RulesetWriter {
    directory: PathBuf,
    threads: Handle,
    change: watch::Sender<Change>,
    /// The number of the last change whose revision was written, or could not be written.
    written: watch::Receiver<u64>,
    /// The ruleset to save, with the number of its change.
    ruleset: watch::Sender<(u64, Ruleset, Notes)>,
    tasks: [JoinHandle<()>; 2],
    reading: Option<JoinHandle<io::Result<SavedScripts>>>,
}

impl RulesetWriter {
    /// Writes to `directory`, and notes the errors in `folders`.
    pub(crate) fn new(directory: &Path, folders: &BootFolders) -> RulesetWriter {
        folders.set_error(directory, None);

        let (directory, threads) = (directory.to_owned(), dedicated_threads());
        let (change, changes) = watch::channel(Change::default());
        let (written_sender, written) = watch::channel(0);
        let (ruleset, rulesets) = watch::channel((0, Ruleset::default(), Notes::default()));
        let tasks = [
            tokio::spawn(write_revisions(
                directory.clone(),
                threads.clone(),
                changes,
                written_sender,
                folders.clone(),
            )),
            tokio::spawn(write_rulesets(
                directory.clone(),
                threads.clone(),
                rulesets,
                change.clone(),
                folders.clone(),
            )),
        ];
        RulesetWriter { directory, threads, change, written, ruleset, tasks, reading: None }
    }

    /// Writes the revision that the kernel gets next, and probes the folders. Returns after [`REVISION_TIMEOUT`] at the latest;
    /// then the revision is written as soon as the disk answers.
    pub(crate) async fn record_revision(&mut self, revision: u64) {
        let last = *self.change.borrow();
        let number = last.number + 1;
        let record = RevisionRecord { revision, saved: false };
        self.change.send_replace(Change {
            number,
            record,
            is_first_unsaved: last.record.saved || number == 1,
        });

        let written = self.written.wait_for(|written| *written >= number);
        if timeout(REVISION_TIMEOUT, written).await.is_err() {
            warn!("the disk does not answer; changing the kernel before revision {revision} is written");
        }
    }

    /// Whether a task has ended, so that the next boot would load an old ruleset.
    pub(crate) fn has_failed(&self) -> bool {
        self.tasks.iter().any(JoinHandle::is_finished)
    }

    /// Whether the policy in the kernel is not on disk.
    pub(crate) fn is_save_needed(&self) -> bool {
        !self.change.borrow().record.saved
    }

    /// Starts to save `enforced`, the ruleset in the kernel.
    pub(crate) fn save(&self, enforced: &Ruleset, notes: Notes) {
        let mut saved = enforced.clone();
        for (name, chain) in &mut saved.chains {
            if samples::logs(name) {
                chain.rules_mut().clear();
            }
        }
        self.ruleset.send_replace((self.change.borrow().number, saved, notes));
    }

    /// Reads the saved scripts.
    pub(crate) async fn read(&mut self) -> io::Result<SavedScripts> {
        let directory = self.directory.clone();
        // A read that hangs is continued, so that it does not occupy another thread.
        let reading = self.reading.get_or_insert_with(|| {
            self.threads.spawn_blocking(move || SavedScripts::read(&directory).map_err(io::Error::other))
        });
        let scripts = timeout(READ_TIMEOUT, reading).await.map_err(|_| io::ErrorKind::TimedOut)?;
        self.reading = None;
        scripts?
    }

    /// Waits for the last writes.
    pub(crate) async fn finish(self) {
        let RulesetWriter { change, ruleset, tasks: [revisions, rulesets], .. } = self;
        let writes = async {
            // Each task ends after its sender is dropped and the last value is written.
            drop(ruleset);
            let _ = rulesets.await;
            drop(change);
            let _ = revisions.await;
        };
        if timeout(STOP_TIMEOUT, writes).await.is_err() {
            warn!("the disk does not answer; the last ruleset may not be saved");
        }
    }
}

/// Threads that are used for state files only.
fn dedicated_threads() -> Handle {
    static RUNTIME: OnceLock<Option<Runtime>> = OnceLock::new();
    if cfg!(test) {
        // Paused time does not wait for threads of another runtime.
        return Handle::current();
    }
    let start =
        || Builder::new_current_thread().max_blocking_threads(THREADS).thread_name("state-files").build();
    let runtime = RUNTIME.get_or_init(|| start().ok());
    runtime.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}

/// The task that writes the revision of each change, until the sender is dropped.
async fn write_revisions(
    directory: PathBuf,
    threads: Handle,
    mut changes: watch::Receiver<Change>,
    written: watch::Sender<u64>,
    folders: BootFolders,
) {
    while changes.changed().await.is_ok() {
        let Change { number, record, is_first_unsaved } = *changes.borrow_and_update();
        let directory = directory.clone();
        let folders = folders.clone();

        let write = threads.spawn_blocking(move || {
            if !record.saved {
                folders.probe(is_first_unsaved);
            }
            revision_file::write(&directory, record)
        });
        if let Err(error) = write.await.unwrap_or_else(|panic| Err(panic.into())) {
            warn!("cannot write revision {}: {error}", record.revision);
        }
        written.send_replace(number);
    }
}

/// The task that saves each ruleset, and retries after a failure. When the sender is dropped, it makes one last attempt.
async fn write_rulesets(
    directory: PathBuf,
    threads: Handle,
    mut rulesets: watch::Receiver<(u64, Ruleset, Notes)>,
    change: watch::Sender<Change>,
    folders: BootFolders,
) {
    let mut on_disk = None;
    let mut retry = None;
    loop {
        let is_stopping = match retry {
            Some(pause) => matches!(timeout(pause, rulesets.changed()).await, Ok(Err(_))),
            None => rulesets.changed().await.is_err(),
        };
        if is_stopping && retry.is_none() {
            return;
        }

        let (number, ruleset, notes) = rulesets.borrow_and_update().clone();
        let folder = directory.clone();
        let last = on_disk.take();
        let write = threads.spawn_blocking(move || -> io::Result<_> {
            let saved = LastScript::save(&folder, last, ruleset)?;
            Ok((saved, notes.write(&folder)))
        });
        let result = write.await.unwrap_or_else(|panic| Err(panic.into()));
        folders.set_error(&directory, result.as_ref().err());

        // The boot needs no notes, so their failure is only logged.
        let result = match result {
            Ok((saved, notes_written)) => {
                on_disk = Some(saved);
                notes_written
            }
            Err(error) => Err(error),
        };
        retry = match (result, retry) {
            (Ok(()), _) => {
                mark_saved(&change, number);
                None
            }
            (Err(error), None) => {
                warn!("cannot save the last ruleset for the next boot, will try again: {error}");
                Some(RETRY_FIRST)
            }
            (Err(_), Some(pause)) => Some(RETRY_MAX.min(2 * pause)),
        };
        if is_stopping {
            return;
        }
    }
}

/// Notes that the change with this number is on disk. It does nothing if there is a newer change, which the saved ruleset lacks.
fn mark_saved(change: &watch::Sender<Change>, number: u64) {
    change.send_if_modified(|change| {
        let is_newly_saved = change.number == number && !change.record.saved;
        if is_newly_saved {
            change.record.saved = true;
        }
        is_newly_saved
    });
}
