//! The exact text of the commands that read, from recorded responses and with a fixed clock. `testdata/views/README.md` describes the files.
//!
//! `UPDATE_EXPECT=1 make quick` writes the texts. Read the difference before you commit.

mod recorded_node;

use expect_test::expect_file;
use regex_lite::Regex;
use serde_json::Value;
use std::collections::BTreeSet;

use super::CommandResult;
use crate::views::screen::Screen;
use recorded_node::{RecordedNode, file};

/// The parameter of each escape sequence, and its tag in the stored text.
const STYLES: [(u8, &str); 7] = [
    (0, "</>"),
    (1, "<bold>"),
    (2, "<faint>"),
    (31, "<red>"),
    (32, "<green>"),
    (35, "<magenta>"),
    (36, "<cyan>"),
];

/// Compares all commands of a situation with their stored texts.
fn check(situation: &str) {
    let node = RecordedNode::start(situation);
    let forms = [
        ("pipe.txt", None),
        ("80.txt", Some(terminal(80))),
        ("120.txt", Some(terminal(120))),
        ("colours.txt", Some(Screen { has_colour: true, ..terminal(120) })),
    ];

    for (extension, screen) in forms {
        let entries = node.commands().iter().map(|line| entry(line, node.run(line, screen)));
        expect_file![file(situation, extension)].assert_eq(&Vec::from_iter(entries).join("\n"));
    }
}

fn terminal(width: usize) -> Screen {
    Screen { width, has_colour: false, has_unicode: true, is_plain: false }
}

fn entry(line: &str, CommandResult { status, out, err }: CommandResult) -> String {
    let mut text = format!("$ appliance {line}\n{out}");
    if !err.is_empty() {
        text += &format!("[standard error]\n{err}");
    }
    if status != 0 {
        text += &format!("[exit status {status}]\n");
    }

    STYLES.iter().fold(text, |text, (parameter, tag)| text.replace(&format!("\x1b[{parameter}m"), tag))
}

#[test]
fn new_host() {
    check("new-host");
}

#[test]
fn rules() {
    check("rules");
}

#[test]
fn traffic() {
    check("traffic");
}

#[test]
fn plans() {
    check("plans");
}

#[test]
fn history() {
    check("history");
}

#[test]
fn nat() {
    check("nat");
}

#[test]
fn trial() {
    check("trial");
}

#[test]
fn long_rules() {
    check("long-rules");
}

#[test]
fn observed() {
    check("observed");
}

#[test]
fn yaml() {
    check("yaml");
}

#[test]
fn overlaps() {
    check("overlaps");
}

#[test]
fn host_down() {
    check("host-down");
}

#[test]
fn views_fit_each_width() {
    // This list of networks is one word of a command, which no line can break.
    const UNBREAKABLE: &str = "192.0.2.77,198.51.100.0/24,203.0.113.0/24,2001";

    let node = RecordedNode::start("long-rules");
    for width in [60, 80, 200] {
        for command in node.commands() {
            let CommandResult { status, out, err } = node.run(command, Some(terminal(width)));
            assert!(status <= 1 && !out.is_empty(), "{command}: {err}");

            for line in out.lines().chain(err.lines()) {
                let fits = line.chars().count() <= width || (width < 200 && line.contains(UNBREAKABLE));
                assert!(fits, "this line of `{command}` is wider than {width} columns: {line}");
            }
        }
    }
}

/// The times differ, so the test masks them, and the plain style repeats cells in each line of a row. `suggest` prints a manifest there.
#[test]
fn pipe_gets_the_words_of_the_terminal() {
    let time = Regex::new(r"(ends )?(in|at|for|until) (\d+ (s|min|h|d)\b( ago)?|20\S+Z)|\d+ (s|min|h|d)\b( ago| left)?|20\d\d-\S+Z|\bnow\b").unwrap();
    let words =
        |text: String| BTreeSet::from_iter(time.replace_all(&text, "").split_whitespace().map(str::to_owned));
    let wide_terminal = Screen { is_plain: false, ..Screen::PLAIN };

    for situation in ["new-host", "rules", "plans", "nat", "trial", "host-down"] {
        let node = RecordedNode::start(situation);
        for line in node.commands().iter().filter(|line| !line.starts_with("suggest")) {
            let [piped, shown] = [None, Some(wide_terminal)].map(|screen| node.run(line, screen));

            assert!(!piped.out.contains(" ago"), "{line} has a relative time in a pipe: {}", piped.out);
            assert_eq!(
                (piped.status, words(piped.out)),
                (shown.status, words(shown.out)),
                "{situation}: {line}"
            );
        }
    }
}

#[test]
fn data_keeps_its_words_on_a_terminal() {
    let node = RecordedNode::start("rules");

    for line in ["export", "status --json", "status"] {
        let printed = node.run(line, Some(terminal(200))).out;
        assert!(printed.contains("the current policy of appliance ctl x"), "{line}: {printed}");
    }
}

#[test]
fn json_flag_works_for_commands_that_read() {
    let node = RecordedNode::start("new-host");
    for (line, field) in [("status", "hosts"), ("drops", "flows"), ("trace 10.0.0.9 web1:22", "verdict")] {
        let printed = node.run(&format!("{line} --json"), None);
        let result: Value = serde_json::from_str(&printed.out).unwrap();
        assert!(printed.status == 0 && result.get(field).is_some(), "{line}: {printed:?}");
    }
}
