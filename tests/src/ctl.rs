//! Runs commands and returns their output.

use std::ffi::OsStr;
use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::thread;

use crate::netns::Host;
use crate::prerequisites::appliance;

/// The output and the exit code of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandOutput {
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
    /// The exit code; −1 if a signal ended the command.
    pub code: i32,
}

impl CommandOutput {
    /// The standard output of a successful command.
    ///
    /// # Panics
    /// If the command failed. The message has its output.
    #[must_use]
    pub fn success(self) -> String {
        assert_eq!(self.code, 0, "the command failed: {self:#?}");
        self.out
    }

    /// The standard error of a command that failed with exit code 1.
    ///
    /// # Panics
    /// If the command ended with another code.
    #[must_use]
    pub fn failure(self) -> String {
        assert_eq!(self.code, 1, "the command should have failed: {self:#?}");
        self.err
    }
}

/// Runs a command with `input` on its standard input.
///
/// # Panics
/// If the command cannot be started.
pub fn run(command: &mut Command, input: &str) -> CommandOutput {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("start {command:?}: {error}"));
    let mut stdin = child.stdin.take().expect("a piped standard input");
    let input = input.to_owned();
    // A command may close its standard input without reading it.
    let writer = thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
    let output = child.wait_with_output().expect("wait for the command");
    writer.join().expect("feed the command");
    printed(&output)
}

/// Runs a program without input.
///
/// # Panics
/// If the program cannot be started.
pub fn program(path: impl AsRef<OsStr>, arguments: &[&str]) -> CommandOutput {
    run(Command::new(path).args(arguments), "")
}

fn printed(output: &Output) -> CommandOutput {
    CommandOutput {
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
        code: output.status.code().unwrap_or(-1),
    }
}

/// Runs `appliance ctl` on a host with a kubeconfig, against the API of another host.
pub fn remote(from: &Host, kubeconfig: impl AsRef<OsStr>, to: &Host, arguments: &[&str]) -> CommandOutput {
    let mut command = from.namespace.command(&appliance().display().to_string());
    command.args(["ctl", "--server", &format!("https://{}:6443", to.ipv4), "--kubeconfig"]).arg(kubeconfig);
    run(command.args(arguments), "")
}
