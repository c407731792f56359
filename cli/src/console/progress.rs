//! One line on the terminal that shows what a command waits for, if it takes longer than a second.
//!
//! A thread writes the line, because some commands block. The console hides it before each output.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::output::printable;

/// Commands that end earlier show nothing.
const DELAY: Duration = Duration::from_secs(1);
/// The pause between two lines.
const INTERVAL: Duration = Duration::from_millis(250);
/// Longer lines would continue on the next line, which cannot be erased.
const LINE_CHARACTERS_MAX: usize = 78;
/// Returns to the start of the line and erases it.
const ERASE: &str = "\r\x1b[K";

/// What the command does now. All clones share one line.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Where the line is written. `None` if standard error is no terminal.
    terminal: Option<Box<dyn Write + Send>>,
    /// The activities, each inside of the one before.
    activities: Vec<(String, Instant)>,
    shown: bool,
}

/// An activity that ends when this is dropped.
pub(crate) struct Activity<'a> {
    progress: &'a Progress,
    depth: usize,
}

impl Progress {
    /// Shows the progress on standard error, if it is a terminal.
    pub(crate) fn on_terminal() -> Progress {
        let progress = Progress::default();
        if io::stderr().is_terminal() {
            progress.show_on(io::stderr());
        }
        progress
    }

    fn show_on(&self, terminal: impl Write + Send + 'static) {
        self.state().terminal = Some(Box::new(terminal));
        let progress = self.clone();
        thread::spawn(move || {
            loop {
                thread::sleep(INTERVAL);
                let mut state = progress.state();
                if state.terminal.is_none() {
                    return;
                }
                if let Some(line) = state.line(Instant::now()) {
                    state.write(&format!("{ERASE}{line}"));
                    state.shown = true;
                }
            }
        });
    }

    /// Begins an activity. The outermost one is shown.
    pub(crate) fn begin(&self, text: impl Display) -> Activity<'_> {
        let mut state = self.state();
        state.activities.push((text.to_string(), Instant::now()));
        Activity { progress: self, depth: state.activities.len() }
    }

    /// Erases the line, and writes output before the line can return.
    pub(crate) fn interrupt<T>(&self, write: impl FnOnce() -> T) -> T {
        let mut state = self.state();
        if std::mem::take(&mut state.shown) {
            state.write(ERASE);
        }
        write()
    }

    /// Erases the line for ever.
    pub(crate) fn end(&self) {
        self.interrupt(|| ());
        self.state().terminal = None;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn write(&mut self, text: &str) {
        if let Some(terminal) = &mut self.terminal {
            // An error means that the terminal was closed.
            terminal.write_all(text.as_bytes()).and_then(|()| terminal.flush()).ok();
        }
    }

    fn line(&self, now: Instant) -> Option<String> {
        let (text, started) = self.activities.first()?;
        let duration = now.saturating_duration_since(*started);
        let line = format!("{} ({} s)", printable(text), duration.as_secs());
        (duration >= DELAY).then(|| line.chars().take(LINE_CHARACTERS_MAX).collect())
    }
}

impl Activity<'_> {
    /// Changes the text.
    pub(crate) fn update(&self, text: impl Display) {
        if let Some((shown, _)) = self.progress.state().activities.get_mut(self.depth - 1) {
            *shown = text.to_string();
        }
    }
}

impl Drop for Activity<'_> {
    fn drop(&mut self) {
        self.progress.state().activities.truncate(self.depth - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn outermost_activity_is_shown_after_a_second() {
        let progress = Progress::default();
        let batch = progress.begin("0 of 9 resources applied");
        let started = progress.state().activities[0].1;
        let line = |seconds| progress.state().line(started + Duration::from_millis(seconds));
        assert_eq!(line(999), None);
        let request = progress.begin("waiting for node1");
        assert_eq!(line(1_000).as_deref(), Some("0 of 9 resources applied (1 s)"));
        batch.update("1 of 9\x1b[2J");
        drop(request);
        assert_eq!(line(61_000).as_deref(), Some("1 of 9 [2J (61 s)"));
        drop(batch);
        assert_eq!(line(61_000), None);
    }

    /// Sends what is written to it.
    struct Terminal(mpsc::Sender<String>);

    impl Write for Terminal {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(String::from_utf8_lossy(bytes).into_owned()).ok();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn line_is_written_until_the_end() {
        let (sender, written) = mpsc::channel();
        let progress = Progress::default();
        progress.show_on(Terminal(sender));
        let activity = progress.begin("reading a large file");
        let printed: String = written.iter().take(2).collect();
        assert!(printed.starts_with(&format!("{ERASE}reading")), "{printed:?}");
        drop(activity);
        progress.end();
        // The end drops the sender, so this does not wait for ever.
        assert_eq!(written.iter().last().as_deref(), Some(ERASE));
    }
}
