//! The prompt of a trial, "Keep this change? `[y/N]`", with its countdown. It waits for an answer, for Ctrl-C or for the end of the trial,
//! and meanwhile prints the connections that stop working.

use std::convert::Infallible;
use std::io::{self, BufRead, Read};
use std::time::Duration;

use appliance_resources::Message;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};

use super::running::{Ended, RunningTrial};
use super::watch::{self, Watch};
use crate::environment::{Environment, LINE_BYTES_MAX, terminal};
use crate::exit::CommandError;

/// The pause between two redraws of the countdown.
const TICK: Duration = Duration::from_millis(500);

/// What the operator is asked.
#[derive(Clone, Copy)]
pub(super) enum Prompt {
    Question,
    /// In place of the question, for a session that cannot confirm.
    Waiting,
}

/// Asks until the trial has ended. If the node refuses a confirmation, the trial stays open, and the operator can confirm from a new login.
pub(super) async fn ask(
    env: &mut Environment,
    trial: &RunningTrial<'_>,
    mut watch: Watch<'_>,
    prompt: Prompt,
) -> Result<Ended, CommandError> {
    // Discard input that was typed before the change, because it does not prove that the change works.
    (env.discard_typed)();
    let mut answers = read_lines(std::mem::replace(&mut env.stdin, Box::new(io::empty())));
    let mut interrupts = interrupts()?;

    prompt.print(env, trial);
    loop {
        // Hide the progress indicator, which would overwrite the prompt.
        let silence = env.console.progress().silence();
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
            lines = watch.news(trial) => {
                prompt.interrupt(env, trial, lines);
                continue;
            }
            never = count_down(env, trial) => match never {},
        };
        drop(silence);

        if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
            return trial.abort().await;
        }
        match trial.confirm().await {
            Ok(ended) => return Ok(ended),
            Err(why) => env.console.err(why.message.then(format!(
                "\nTo keep the change, open a second terminal, log in, and run `appliance trial confirm {}`.\n",
                trial.name()
            ))),
        }
        prompt.print(env, trial);
    }
}

pub(super) fn interrupts() -> Result<Signal, String> {
    signal(SignalKind::interrupt()).map_err(|error| format!("cannot handle Ctrl-C: {error}"))
}

async fn count_down(env: &mut Environment, trial: &RunningTrial<'_>) -> Infallible {
    let has_cursor = !env.console.screen().is_plain && env.console.terminal && terminal::has_cursor();
    let mut ticks = interval_at(Instant::now() + TICK, TICK);

    loop {
        ticks.tick().await;
        if has_cursor {
            env.console.replace_previous_line(&trial.countdown());
        }
    }
}

impl Prompt {
    /// Prints lines below the prompt, and asks again.
    fn interrupt(self, env: &mut Environment, trial: &RunningTrial<'_>, lines: Vec<Message>) {
        env.console.err("\n");
        watch::print(env, lines);

        // A `y` at the earlier prompt would turn the next Enter into a confirmation.
        (env.discard_typed)();
        self.print(env, trial);
    }

    /// Prints the prompt, with the countdown in the line above it.
    fn print(self, env: &mut Environment, trial: &RunningTrial<'_>) {
        let prompt = match self {
            Prompt::Question => "Keep this change? [y/N] ",
            Prompt::Waiting => "Press Enter to revert now. ",
        };
        env.console.say(format!("{}\n{prompt}", trial.countdown()));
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
