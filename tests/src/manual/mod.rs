//! Reads the manual. `tests/source` checks its pages without a node, and `tests/it/docs` runs their examples.

pub mod comparison;
pub mod console;
pub mod limits;
pub mod setup;

use std::fs;
use std::path::{Path, PathBuf};

use appliance_resources::Kind;

use crate::tree::root;

/// The kinds that `appliance ctl` does not write.
pub const READ_ONLY: [Kind; 4] = [Kind::NodeReport, Kind::Revision, Kind::ClusterInformation, Kind::Disarm];

/// A Markdown page of the documentation.
pub struct Page {
    /// The path below the root of the repository, for example `docs/cluster/clusters.md`.
    pub path: PathBuf,
    /// The Markdown source.
    pub text: String,
}

/// The README, and all pages of `docs/` except for the design notes, which are for developers.
pub fn pages() -> Vec<Page> {
    let docs = markdown_files(Path::new("docs")).into_iter().filter(|path| !path.starts_with("docs/design"));
    let paths = std::iter::once(PathBuf::from("README.md")).chain(docs);
    let pages: Vec<Page> = paths.map(|path| Page { text: read(&path), path }).collect();
    assert!(pages.len() > 30, "only {} pages found: is the test looking in the right place?", pages.len());
    pages
}

/// All Markdown files below a folder of the repository.
pub fn markdown_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(root().join(folder)).expect("read a folder of docs") {
        let path = folder.join(entry.expect("an entry of the folder").file_name());
        if root().join(&path).is_dir() {
            files.extend(markdown_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// The text of a file below the root of the repository.
pub fn read(path: &Path) -> String {
    fs::read_to_string(root().join(path))
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
