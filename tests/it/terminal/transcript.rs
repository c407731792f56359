//! Compares the commands of a test and their output with a stored copy.
//!
//! In the copy, a line `# variable: MARKS` after a command says what may differ, as `manual::comparison` explains. `UPDATE_EXPECT=1` replaces
//! each output that differs, and keeps the marks.

use std::fs;
use std::path::PathBuf;

use appliance_tests::eventually::eventually;
use appliance_tests::manual::comparison::Marks;

use super::{Shown, Terminal};

/// What begins each command in the copy, and what begins its marks.
const PROMPT: &str = "\n\n$ ";
const VARIABLE: &str = "# variable: ";

pub(super) struct Transcript {
    path: PathBuf,
    /// The stored commands that have not run yet.
    remaining: Vec<Entry>,
    /// The copy that `UPDATE_EXPECT` writes.
    updated: String,
}

#[derive(Default)]
struct Entry {
    command: String,
    marks: String,
    output: String,
}

impl Transcript {
    pub(super) fn open(path: PathBuf) -> Transcript {
        let stored = fs::read_to_string(&path).expect("the stored copy");
        let mut parts = stored.trim_end().split(PROMPT);
        let title = parts.next().unwrap_or_default();

        Transcript { path, remaining: parts.map(Entry::parse).collect(), updated: title.to_owned() }
    }

    /// Runs a command once, and returns its output.
    #[track_caller]
    pub(super) fn run(&mut self, terminal: &Terminal<'_>, line: &str, code: i32) -> String {
        let shown = terminal.run(line);
        self.add(line, &shown, code);
        shown.text()
    }

    /// Waits until a command that only reads has the stored output, because hosts report a change or a packet a moment after it.
    #[track_caller]
    pub(super) fn wait_for(&mut self, terminal: &Terminal<'_>, line: &str) {
        let entry = self.take(line);
        let shown = eventually(
            &format!("this output of `{line}`:\n{}\n", entry.output),
            || terminal.run(line),
            |shown| is_updating() || entry.accepts(shown),
        );
        self.check(entry, &shown, 0);
    }

    /// Checks a command that the test has run itself.
    #[track_caller]
    pub(super) fn add(&mut self, line: &str, shown: &Shown, code: i32) {
        let entry = self.take(line);
        self.check(entry, shown, code);
    }

    pub(super) fn finish(self) {
        if is_updating() {
            fs::write(self.path, self.updated + "\n").expect("write the copy");
        } else if let Some(entry) = self.remaining.first() {
            panic!("the stored copy has `{}`, which the test has not run", entry.command);
        }
    }

    fn take(&mut self, line: &str) -> Entry {
        match self.remaining.iter().position(|entry| entry.command == line) {
            Some(position) => self.remaining.remove(position),
            None => Entry { command: line.to_owned(), ..Entry::default() },
        }
    }

    #[track_caller]
    fn check(&mut self, entry: Entry, shown: &Shown, code: i32) {
        let Entry { command, marks, output: stored } = &entry;
        let printed = output(shown);
        assert_eq!(shown.code, code, "{command}: {printed}");
        shown.assert_readable();

        let is_accepted = entry.accepts(shown);
        assert!(
            is_accepted || is_updating(),
            "for `{command}`, the stored copy has:\n{stored}\n\nThe terminal shows:\n{printed}"
        );

        self.updated += &format!("{PROMPT}{command}\n");
        if !marks.is_empty() {
            self.updated += &format!("{VARIABLE}{marks}\n");
        }
        self.updated += if is_accepted { stored } else { &printed };
    }
}

impl Entry {
    fn parse(text: &str) -> Entry {
        let (command, rest) = text.split_once('\n').unwrap_or((text, ""));
        let marked = rest.strip_prefix(VARIABLE).and_then(|rest| rest.split_once('\n'));
        let (marks, output) = marked.unwrap_or(("", rest));
        assert_eq!(Marks::parse(marks).unused(output), None, "a mark of `{command}` quotes nothing");

        Entry { command: command.to_owned(), marks: marks.to_owned(), output: output.to_owned() }
    }

    fn accepts(&self, shown: &Shown) -> bool {
        Marks::parse(&self.marks).accept(&self.output, &output(shown))
    }
}

/// The output in the form of the copy, which has neither a join token nor the name of this process.
fn output(shown: &Shown) -> String {
    // This process has the listening sockets, and its name has the hash of the build.
    let name = fs::read_to_string("/proc/self/comm").expect("the name of this process");
    let text = shown.text().replace(name.trim(), "echo-server-app");

    let without_token =
        |line: &str| line.split_once("at1.").map_or(line.to_owned(), |(start, _)| format!("{start}TOKEN"));
    Vec::from_iter(text.trim_end().lines().map(without_token)).join("\n")
}

fn is_updating() -> bool {
    std::env::var_os("UPDATE_EXPECT").is_some()
}
