//! Runs other programs for `install` and `reset`, and checks whether systemd runs.

use std::path::Path;
use std::process::Command;

use crate::terminal::CommandError;

/// Runs a program, and returns its output.
pub(super) fn run(program: impl AsRef<Path>, arguments: &[&str]) -> Result<String, CommandError> {
    let line = format!("{} {}", program.as_ref().display(), arguments.join(" "));
    let output = Command::new(program.as_ref()).args(arguments).output();
    let output = output.map_err(|error| format!("cannot run `{line}`: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(format!("`{line}` failed: {}", String::from_utf8_lossy(&output.stderr).trim()).into()),
    }
}

/// Whether systemd runs on this host. It does not in a chroot, for example while an image is built.
pub(super) fn systemd_runs() -> bool {
    Path::new("/run/systemd/system").is_dir()
}
