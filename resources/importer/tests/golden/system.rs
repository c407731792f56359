//! The host of a case: its files, its programs and the nftables ruleset in its kernel.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use appliance_importer::System;

use crate::recording::Recording;

pub(crate) struct FakeSystem<'a> {
    files: BTreeMap<PathBuf, String>,
    /// The output or the error of each command line. Other programs are not installed.
    pub(crate) programs: BTreeMap<String, Result<String, String>>,
    /// The script that has made the ruleset. Without one, nft is not installed.
    pub(crate) kernel: Option<String>,
    pub(crate) recording: &'a Recording,
}

impl FakeSystem<'_> {
    pub(crate) fn new(recording: &Recording) -> FakeSystem<'_> {
        FakeSystem { files: BTreeMap::new(), programs: BTreeMap::new(), kernel: None, recording }
    }

    pub(crate) fn add_file(&mut self, path: &str, content: &str) {
        self.files.insert(normalized(Path::new(path)), content.to_owned());
    }
}

impl System for FakeSystem<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = self.files.get(&normalized(path)).ok_or(io::ErrorKind::NotFound)?;
        Ok(content.clone().into_bytes())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let folder = normalized(folder);
        Ok(self.files.keys().filter(|path| path.parent() == Some(&folder)).cloned().collect())
    }

    fn run(&self, program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
        let result = match (program, &self.kernel) {
            ("unshare", _) => self.recording.unshare(arguments, input),
            ("nft", Some(script)) => {
                let load_and_run = ["--net", "sh", "-c", r#"nft -f - && nft "$@""#, "sh"];
                self.recording.unshare(&[&load_and_run[..], arguments].concat(), script)
            }
            _ => {
                let line = [&[program][..], arguments].concat().join(" ");
                self.programs.get(&line).ok_or(io::ErrorKind::NotFound)?.clone()
            }
        };
        result.map_err(|error| io::Error::other(error.trim_end()))
    }
}

/// A path without `.` and `..`.
fn normalized(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                normalized.pop();
            }
            other => normalized.push(other),
        }
    }
    normalized
}
