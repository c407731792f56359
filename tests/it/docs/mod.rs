//! Tests of the documentation for operators: the pages in `docs/`, and the README.
//!
//! `reference` compares the generated pages with the schema and the command line. `examples` runs the commands of the pages
//! on real hosts. `links` follows the links. `limits` exceeds each documented limit. `demo` runs `make demo`.

mod console;
mod ctl_page;
mod demo;
mod examples;
mod kind_page;
mod limits;
mod links;
mod machine;
mod reference;
mod stages_page;

use std::fs;
use std::path::{Path, PathBuf};

use appliance_tests::tree::root;

/// A Markdown page of the documentation.
struct Page {
    /// The path below the root of the repository, for example `docs/cluster/clusters.md`.
    path: PathBuf,
    text: String,
}

/// The README, and all pages of `docs/` except for the design notes, which are for developers.
fn pages() -> Vec<Page> {
    let docs = markdown_files(Path::new("docs")).into_iter().filter(|path| !path.starts_with("docs/design"));
    let paths = std::iter::once(PathBuf::from("README.md")).chain(docs);
    let pages: Vec<Page> = paths.map(|path| Page { text: read(&path), path }).collect();
    assert!(pages.len() > 30, "only {} pages found: is the test looking in the right place?", pages.len());
    pages
}

/// All Markdown files below a folder of the repository.
fn markdown_files(folder: &Path) -> Vec<PathBuf> {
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

fn read(path: &Path) -> String {
    fs::read_to_string(root().join(path))
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
