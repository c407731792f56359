//! What the commands for root on this host share: the check for root, questions and output.

use std::error::Error;
use std::io::{BufRead, IsTerminal, Read, Write, stderr, stdin, stdout};

use appliance_resources::Message;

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

/// Returns the answer, or `None` without a terminal. An answer that cannot be read is empty.
pub(crate) fn ask(question: &str) -> Option<String> {
    stdin().is_terminal().then(|| {
        let _ = write!(stderr(), "{question}");
        let mut answer = String::new();
        let _ = stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer);
        answer.trim().to_owned()
    })
}

/// Prints a line. Errors are ignored, because a closed terminal is no reason to stop a command halfway.
pub(crate) fn print(line: impl Into<Message>) {
    let line = line.into();
    let line = if stdout().is_terminal() { line.for_people() } else { line.to_string() };
    let _ = writeln!(stdout(), "{line}");
}

pub(crate) fn warn(line: &str) {
    let _ = writeln!(stderr(), "Warning: {line}");
}
