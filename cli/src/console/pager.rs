//! Shows a view that is longer than the terminal in the user's pager, as git does.

use std::io::Write;
use std::process::{Command, Stdio};

/// `less` shows colours (R), leaves the text on the screen (X), ends at once for a short text (F), and ends with Ctrl-C (K).
const LESS_OPTIONS: &str = "FRXK";

/// The exit statuses of a shell that could not run a command.
const CANNOT_RUN: [i32; 2] = [126, 127];

/// The pager of a terminal.
#[derive(Debug)]
pub(crate) struct Pager {
    /// A command for the shell. Without one, the pager is `less`, if the host has it.
    pub(crate) command: Option<String>,
    /// The height of the terminal.
    pub(crate) rows: usize,
    /// Whether the user has set the variable `LESS`.
    pub(crate) has_less_options: bool,
}

impl Pager {
    /// Whether the beginning of a text would leave the screen. The prompt needs one more line.
    pub(super) fn is_needed_for(&self, text: &str) -> bool {
        text.lines().count() >= self.rows
    }

    /// Waits until the user ends the pager. Returns `false` if it could not start, so that the text is not lost.
    pub(super) fn show(&self, text: &str) -> bool {
        let mut command = Command::new(if self.command.is_some() { "sh" } else { "less" });
        if let Some(line) = &self.command {
            command.args(["-c", line]);
        }
        if !self.has_less_options {
            command.env("LESS", LESS_OPTIONS);
        }

        // Otherwise a user who may run only `sudo appliance status` could start a root shell from `less`.
        command.env("LESSSECURE", "1");

        let Ok(mut child) = command.stdin(Stdio::piped()).spawn() else { return false };
        if let Some(mut input) = child.stdin.take() {
            // The user can end the pager before it has read everything.
            let _ = input.write_all(text.as_bytes());
        }

        child.wait().is_ok_and(|status| status.code().is_none_or(|code| !CANNOT_RUN.contains(&code)))
    }
}
