//! The disagreements of one test by kind, and the commands that have led to them.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::eventually::TIMEOUT;

/// The examples that are printed for each kind.
const EXAMPLES_MAX: usize = 4;

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A check on a slow machine can need the whole time limit.
const ATTEMPTS_MIN: usize = 3;

pub(super) struct Disagreement {
    kind: String,
    example: String,
}

#[derive(Default)]
pub(super) struct Findings {
    commands: Vec<String>,
    /// Each example has the number of the last command before it.
    examples: BTreeMap<String, Vec<(usize, String)>>,
}

pub(super) fn disagreement(kind: impl Display, example: impl Display) -> Disagreement {
    Disagreement { kind: kind.to_string(), example: example.to_string() }
}

impl Findings {
    pub(super) fn add_command(&mut self, line: String) {
        self.commands.push(line);
    }

    pub(super) fn add(&mut self, found: Vec<Disagreement>) {
        for Disagreement { kind, example } in found {
            self.examples.entry(kind).or_default().push((self.commands.len(), example));
        }
    }

    /// Repeats a check until it finds nothing, because hosts need a moment to report, and a busy one does not answer in time.
    pub(super) fn add_lasting(&mut self, mut check: impl FnMut() -> Vec<Disagreement>) {
        let (deadline, mut pause) = (Instant::now() + TIMEOUT, FIRST_PAUSE);
        for attempt in 1.. {
            let found = check();
            // Further findings do not change the result of the test, so they get less time.
            let has_failed = !self.is_empty();
            if found.is_empty() || (attempt >= ATTEMPTS_MIN && (has_failed || Instant::now() > deadline)) {
                return self.add(found);
            }
            thread::sleep(pause);
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.examples.is_empty()
    }
}

impl Display for Findings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, examples) in &self.examples {
            writeln!(formatter, "\n* {kind} ({} times)", examples.len())?;
            for (command, example) in examples.iter().step_by(examples.len().div_ceil(EXAMPLES_MAX)) {
                writeln!(formatter, "  after {command}: {}", example.trim_end().replace('\n', "\n      | "))?;
            }
        }

        writeln!(formatter, "\nThe commands were:")?;
        for (index, command) in self.commands.iter().enumerate() {
            writeln!(formatter, "{:4}. {command}", index + 1)?;
        }
        Ok(())
    }
}
