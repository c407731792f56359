//! The format of the golden files of the planner and the importer. Each `testdata/README.md` describes it.

use std::fs;
use std::path::{Path, PathBuf};

/// The beginning of each line of output. All other lines are input.
const INDENT: &str = "  ";

/// Runs the steps of the cases.
pub(crate) trait Session {
    /// Forgets the state of the previous case.
    fn reset(&mut self);

    /// Returns the output of a step, or its refusal. `body` has the lines after it that begin with `|`.
    fn run(&mut self, verb: &str, arguments: &str, body: &str) -> Result<Vec<String>, String>;
}

/// A line of input with the `|` lines that follow it.
struct Paragraph<'a> {
    line: &'a str,
    body: Vec<&'a str>,
}

/// The path of a file in the crate's `testdata`.
pub(crate) fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

/// The golden files of the crate, sorted by name.
pub(crate) fn files() -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(testdata("")).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    files.sort();

    assert!(!files.is_empty(), "testdata has no golden files");
    files
}

/// The content of a file in `testdata`.
#[expect(clippy::disallowed_methods, reason = "the cases are files")]
pub(crate) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// Runs all cases of a file, and returns its text with the actual output.
pub(crate) fn run(path: &Path, session: &mut impl Session) -> String {
    let text = read(path);
    let paragraphs = paragraphs(&text);
    let first_case = paragraphs.iter().position(Paragraph::is_title).expect("a file needs a case");
    let (preamble, cases) = paragraphs.split_at(first_case);

    let mut printed: String = preamble.iter().map(Paragraph::text).collect();
    for paragraph in cases {
        printed += &paragraph.text();
        if paragraph.is_title() {
            // The test prints this only if it fails. The last title then names the case that has panicked.
            println!("{} {}", path.display(), paragraph.line);
            session.reset();
            for step in preamble {
                step.run(session);
            }
        }

        for line in paragraph.run(session) {
            printed += &format!("{INDENT}{}\n", line.trim_end());
        }
    }
    printed
}

fn paragraphs(text: &str) -> Vec<Paragraph<'_>> {
    let mut paragraphs: Vec<Paragraph<'_>> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with(INDENT)) {
        match paragraphs.last_mut() {
            Some(last) if line.starts_with('|') => last.body.push(line),
            _ => paragraphs.push(Paragraph { line, body: Vec::new() }),
        }
    }
    paragraphs
}

impl Paragraph<'_> {
    fn is_title(&self) -> bool {
        self.line.starts_with("== ")
    }

    fn text(&self) -> String {
        [self.line].iter().chain(&self.body).map(|line| format!("{line}\n")).collect()
    }

    /// Only a step that begins with `$` has output. Any other step prepares the case, and must succeed.
    fn run(&self, session: &mut impl Session) -> Vec<String> {
        if self.is_title() || self.line.is_empty() || self.line.starts_with('#') {
            return Vec::new();
        }

        let shown = self.line.strip_prefix("$ ");
        let step = shown.unwrap_or(self.line);
        let (verb, arguments) = step.split_once(' ').unwrap_or((step, ""));
        let body: String =
            self.body.iter().map(|line| format!("{}\n", line.strip_prefix("| ").unwrap_or(""))).collect();

        match session.run(verb, arguments, &body) {
            Ok(output) if shown.is_some() => output,
            Ok(_) => Vec::new(),
            Err(why) if shown.is_some() => format!("refused: {why}").lines().map(str::to_owned).collect(),
            Err(why) => panic!("the step `{step}` was refused: {why}"),
        }
    }
}
