//! What the commands need of the host: programs, systemd and the terminal.

use std::error::Error;
use std::io::{Write, stdout};
use std::path::Path;
use std::process::Command;

/// Why a command failed. It is only printed.
pub(super) type SetupError = Box<dyn Error>;

/// Runs a program, and returns its output.
pub(super) fn run(program: impl AsRef<Path>, arguments: &[&str]) -> Result<String, SetupError> {
    let line = format!("{} {}", program.as_ref().display(), arguments.join(" "));
    let output = Command::new(program.as_ref()).args(arguments).output();
    let output = output.map_err(|error| format!("cannot run `{line}`: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(format!("`{line}` failed: {}", String::from_utf8_lossy(&output.stderr).trim()).into()),
    }
}

/// It does not run in a chroot, for example while an image is built.
pub(super) fn systemd_runs() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(super) fn check_root() -> Result<(), SetupError> {
    match rustix::process::geteuid().is_root() {
        true => Ok(()),
        false => {
            let program = std::env::current_exe().unwrap_or_else(|_| "appliance".into());
            // sudo does not search ~/.cargo/bin.
            Err(format!("only root can do this; run it as: sudo {} …", program.display()).into())
        }
    }
}

/// Standard output may be closed, which is no reason to stop halfway.
pub(super) fn print(line: &str) {
    let _ = writeln!(stdout(), "{line}");
}
