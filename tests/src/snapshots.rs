//! Finds and restores the snapshots of a node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ctl::{self, CommandOutput};
use crate::eventually::eventually;
use crate::node::Node;
use crate::prerequisites;

/// Runs `appliance ctl snapshot` without a node.
pub fn snapshot_command(arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(prerequisites::appliance());
    command.arg("ctl").arg("snapshot").args(arguments);
    ctl::run(&mut command, "")
}

/// Restores a snapshot into a data directory. The output is JSON.
pub fn restore(file: &Path, data_dir: &Path, more: &[&str]) -> CommandOutput {
    let (file, data_dir) = (file.display().to_string(), data_dir.display().to_string());
    snapshot_command(&[&["restore", &file, "--data-dir", &data_dir, "-o", "json"], more].concat())
}

/// Waits until the node has written a snapshot of this revision or a later one.
pub fn snapshot_of(node: &Node, revision: u64) -> PathBuf {
    let newest = || {
        let files = fs::read_dir(node.data_dir().join("snapshots")).ok()?;
        let reaches = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let number = name.strip_suffix(".snap").and_then(|name| name.split_once("-r")?.1.parse().ok());
            number.is_some_and(|number: u64| number >= revision)
        };
        files.filter_map(|file| Some(file.ok()?.path())).find(reaches)
    };
    eventually("a periodic snapshot", newest, Option::is_some).expect("a snapshot")
}
