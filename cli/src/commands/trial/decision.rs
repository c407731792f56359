//! Asks the operator whether to keep a change, until there is a decision or the trial has ended.

use std::io::{self, BufRead, Read};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::running::{Ended, RunningTrial};
use crate::environment::{Environment, LINE_BYTES_MAX};
use crate::exit::CommandError;

pub(super) const QUESTION: &str = "Keep this change? [y/N] ";

/// In place of the question, for a session that cannot confirm.
pub(super) const WAITING: &str = "Waiting for the confirmation. Press Enter to end the trial. ";

/// Asks until there is an end. An answer that the node refuses changes nothing: the operator can confirm from a new login.
pub(super) async fn ask(
    env: &mut Environment,
    trial: &RunningTrial<'_>,
    prompt: &str,
) -> Result<Ended, CommandError> {
    // An answer from before the change does not say that the change works.
    (env.discard_typed)();
    let mut answers = read_lines(std::mem::replace(&mut env.stdin, Box::new(io::empty())));
    let mut interrupts =
        signal(SignalKind::interrupt()).map_err(|error| format!("cannot handle Ctrl-C: {error}"))?;
    loop {
        env.console.out(prompt);
        let answer = tokio::select! {
            answer = answers.recv() => answer.unwrap_or_default(),
            _ = interrupts.recv() => {
                env.console.out("\n");
                return trial.abort().await;
            }
            ended = trial.ended() => {
                env.console.out("\n");
                return Ok(ended);
            }
        };
        if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
            return trial.abort().await;
        }
        match trial.confirm().await {
            Ok(ended) => return Ok(ended),
            Err(CommandError(why)) => env.console.err(&format!(
                "{why}\nTo keep the change, run `appliance ctl trial confirm {}` after a new login.\n",
                trial.name()
            )),
        }
    }
}

/// Reads lines on a thread of its own, because the trial can end before there is one.
fn read_lines(mut input: Box<dyn BufRead + Send>) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        loop {
            let mut line = String::new();
            let read = (&mut input).take(LINE_BYTES_MAX).read_line(&mut line);
            if !matches!(read, Ok(1..)) || sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}
