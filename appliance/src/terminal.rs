//! What the commands for root on this host share: the check for root, questions and output.

use std::error::Error;
use std::io::{BufRead, IsTerminal, Read, Write, stderr, stdin, stdout};

use appliance_cli::wrap;
use appliance_resources::Message;
use serde_json::{Value, json};

/// Upper limit for the length of the answer to a question.
const ANSWER_BYTES_MAX: u64 = 1_024;

/// Why a command failed. It is only printed.
pub(crate) type CommandError = Box<dyn Error>;

pub(crate) fn check_root() -> Result<(), CommandError> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let program = std::env::current_exe().unwrap_or_else(|_| "appliance".into());
    // sudo does not search ~/.cargo/bin.
    Err(format!("only root can do this; run it as: sudo {} …", program.display()).into())
}

/// Where a command prints. With `--json`, standard output gets only the result.
pub(crate) struct Terminal {
    is_json: bool,
    /// The text that `--json` has kept from standard output.
    output: String,
    warnings: Vec<String>,
}

impl Terminal {
    pub(crate) fn new(is_json: bool) -> Terminal {
        Terminal { is_json, output: String::new(), warnings: Vec::new() }
    }

    /// Returns the answer, or `None` if nobody can be asked. An answer that cannot be read is empty.
    pub(crate) fn ask(&self, question: &str) -> Option<String> {
        (stdin().is_terminal() && !self.is_json).then(|| {
            print_error(question);

            let mut answer = String::new();
            let _ = stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer);
            answer.trim().to_owned()
        })
    }

    /// Prints a line. Errors are ignored, because a closed terminal is no reason to stop a command halfway.
    pub(crate) fn print(&mut self, line: impl Into<Message>) {
        let line = line.into().then("\n");
        if self.is_json {
            return self.output += &line.to_string();
        }

        let line = if stdout().is_terminal() { wrap(line, stdout()) } else { line.to_string() };
        let _ = write!(stdout(), "{line}");
    }

    pub(crate) fn warn(&mut self, line: &str) {
        print_error(&format!("Warning: {line}\n"));
        self.warnings.push(line.to_owned());
    }

    /// With `--json`, prints the fields that the command has returned, and those that all commands have.
    pub(crate) fn print_result(&self, result: &Result<Value, CommandError>) {
        if !self.is_json {
            return;
        }

        let mut fields = result.as_ref().cloned().unwrap_or_default();
        fields["warnings"] =
            self.warnings.iter().map(|text| json!({"reason": "Other", "message": text})).collect();
        fields["output"] = self.output.as_str().into();
        fields["error"] = result.as_ref().err().map(ToString::to_string).into();
        let _ = writeln!(stdout(), "{fields:#}");
    }
}

/// Prints to standard error, without a line break of its own.
pub(crate) fn print_error(text: &str) {
    let text = if stderr().is_terminal() { wrap(text.into(), stderr()) } else { text.to_owned() };
    let _ = write!(stderr(), "{text}");
}
