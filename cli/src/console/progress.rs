//! One line on the terminal that shows what a command waits for, if it takes longer than a second.
//!
//! A thread draws the line, because some commands block. The console hides it before each output.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::output::printable;

/// Commands that end earlier show nothing.
const DELAY: Duration = Duration::from_secs(1);

/// The pause between two redraws of the line.
const INTERVAL: Duration = Duration::from_millis(200);

/// A serial console may have only ASCII. The last character is that of a finished bar.
const SPINNER: &str = "|/-\\ ";

/// What the command does now. All clones share one line.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The running activities, the outermost first, each with its text and its start time.
    activities: Vec<(String, Instant)>,
    /// The line while it is visible.
    bar: Option<ProgressBar>,
    has_ended: bool,
}

/// An activity that ends when this is dropped.
pub(crate) struct Activity {
    progress: Progress,
    depth: usize,
}

impl Progress {
    /// Shows the progress on standard error, if it is a terminal.
    pub(crate) fn on_terminal() -> Progress {
        let progress = Progress::default();
        if io::stderr().is_terminal() {
            let drawn = progress.clone();
            thread::spawn(move || {
                while drawn.state().draw() {
                    thread::sleep(INTERVAL);
                }
            });
        }
        progress
    }

    /// Begins an activity. The outermost one is shown.
    pub(crate) fn begin(&self, text: impl Display) -> Activity {
        let mut state = self.state();
        state.activities.push((text.to_string(), Instant::now()));
        Activity { progress: self.clone(), depth: state.activities.len() }
    }

    /// Hides the line until the returned activity is dropped, for the time in which the cursor is behind a prompt.
    pub(crate) fn silence(&self) -> Activity {
        self.begin("")
    }

    /// Erases the line and calls `write`. The line is not drawn again before `write` returns.
    pub(crate) fn interrupt<T>(&self, write: impl FnOnce() -> T) -> T {
        let mut state = self.state();
        state.erase();
        write()
    }

    /// Erases the line for ever.
    pub(crate) fn end(&self) {
        let mut state = self.state();
        state.erase();
        state.has_ended = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Draws or erases the line, and returns whether the command still runs.
    fn draw(&mut self) -> bool {
        match self.line(Instant::now()).filter(|_| !self.has_ended) {
            Some(line) => {
                let bar = self.bar.get_or_insert_with(new_bar);
                bar.set_message(line);
                bar.tick();
            }
            None => self.erase(),
        }
        !self.has_ended
    }

    fn erase(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }

    fn line(&self, now: Instant) -> Option<String> {
        let (text, started) = self.activities.first()?;
        let duration = now.saturating_duration_since(*started);

        (duration >= DELAY && !text.is_empty())
            .then(|| format!("{} ({} s)", printable(text), duration.as_secs()))
    }
}

/// A spinner with a message that is cut to the width of the terminal.
fn new_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {wide_msg}")
        .unwrap_or_else(|_| ProgressStyle::default_spinner());
    ProgressBar::new_spinner().with_style(style.tick_chars(SPINNER))
}

impl Activity {
    /// Changes the text.
    pub(crate) fn update(&self, text: impl Display) {
        if let Some((shown, _)) = self.progress.state().activities.get_mut(self.depth - 1) {
            *shown = text.to_string();
        }
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.progress.state().activities.truncate(self.depth - 1);
    }
}

#[test]
fn outermost_activity_is_shown_after_a_second() {
    let progress = Progress::default();
    let batch = progress.begin("0 of 9 resources applied");
    let started = progress.state().activities[0].1;
    let line = |milliseconds| progress.state().line(started + Duration::from_millis(milliseconds));
    assert_eq!(line(999), None);

    let request = progress.begin("waiting for node1");
    assert_eq!(line(1_000).as_deref(), Some("0 of 9 resources applied (1 s)"));

    batch.update("1 of 9\x1b[2J");
    drop(request);
    assert_eq!(line(61_000).as_deref(), Some("1 of 9 [2J (61 s)"));

    drop(batch);
    assert_eq!(line(61_000), None);
}
