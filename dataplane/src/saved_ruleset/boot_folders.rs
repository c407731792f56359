//! Tracks whether the rules can be saved in each folder from which the next boot loads them. The report of the node shows the errors.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use appliance_resources::host::state::{Gap, GapKind};
use tokio::sync::watch;

use crate::saved_ruleset::probe;

/// Each folder with its last error. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct BootFolders(watch::Sender<BTreeMap<PathBuf, Option<String>>>);

impl BootFolders {
    /// Notes the result of a save. From the first call on, the folder is probed before each change.
    pub fn set_error(&self, folder: &Path, error: Option<&io::Error>) {
        self.0.send_modify(|folders| drop(folders.insert(folder.to_owned(), error.map(ToString::to_string))));
    }

    /// Whether the last save in this folder has failed, or the next one is expected to.
    pub fn has_error(&self, folder: &Path) -> bool {
        self.0.borrow().get(folder).is_some_and(Option::is_some)
    }

    /// Notes the errors that the next save would meet. Only a successful save ends an error. The call blocks.
    pub(super) fn probe(&self, may_allocate: bool) {
        let folders = self.0.borrow().clone();

        for (folder, _) in folders.iter().filter(|(_, error)| error.is_none()) {
            if let Err(error) = probe::check(folder, may_allocate) {
                self.set_error(folder, Some(&error));
            }
        }
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        let gap = |(folder, error): (&PathBuf, &Option<String>)| {
            let message = format!(
                "its rules cannot be saved in {}, so a reboot would bring the old ones back: {}",
                folder.display(),
                error.as_ref()?
            );
            Some(Gap::new(GapKind::Unsaved, "", message))
        };

        self.0.borrow().iter().filter_map(gap).collect()
    }
}
