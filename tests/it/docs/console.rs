//! Reads the `console` blocks of a Markdown page: commands with a prompt, and their output.
//!
//! A comment before a block is invisible for readers of the page:
//!
//! * `<!-- test: skip, REASON -->`: the block cannot run in a test.
//! * `<!-- test: numbers differ -->`: words with digits in the output may have other digits, for example times and ids.
//!
//! A whole block inside a comment runs too. It prepares what the reader need not see, such as traffic or a wait.

use crate::terminal::screen::stable_words;

const SKIP: &str = "<!-- test: skip, ";
const NUMBERS_DIFFER: &str = "<!-- test: numbers differ -->";

/// Stands for omitted lines if it is alone in its line, otherwise for omitted text.
const OMITTED: char = '…';

/// A fenced block of a page.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Block {
    /// The line of its fence, from 1.
    pub(super) line: usize,
    pub(super) language: String,
    pub(super) text: Vec<String>,
    /// The comment before the block.
    comment: String,
}

/// A command, and what the page shows as its output.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The name of the host in the prompt `host1#`. Empty for the prompt `#`.
    pub(super) host: String,
    pub(super) command: String,
    pub(super) output: Vec<String>,
    /// The position in the page of the line after the command, from 0.
    pub(super) output_start: usize,
}

impl Step {
    /// Whether the command runs in a terminal. With `ctl`, a command prints the text for scripts, which the hidden set-up
    /// can parse and the pages on scripts show.
    pub(super) fn has_terminal(&self) -> bool {
        let starts = |start: &str| self.command.starts_with(start);

        (starts("appliance ") || starts("ssh -t "))
            && !starts("appliance ctl ")
            && !self.command.ends_with('&')
    }
}

impl Block {
    pub(super) fn is_skipped(&self) -> bool {
        self.comment.starts_with(SKIP)
    }

    /// The commands of the block. The first line decides whether the prompts have the names of hosts, because output may begin
    /// with `#`, too.
    pub(super) fn steps(&self) -> Vec<Step> {
        let named = self.text.first().and_then(|line| prompt(line)).is_some_and(|(host, _)| !host.is_empty());
        let mut steps: Vec<Step> = Vec::new();
        let mut continues = Continues::No;
        for (next_line, line) in (self.line + 1..).zip(&self.text) {
            let command = prompt(line).filter(|(host, _)| named != host.is_empty());
            match (steps.last_mut(), command) {
                (Some(step), _) if continues != Continues::No => {
                    step.command += &format!("\n{line}");
                    step.output_start = next_line;
                    continues = continues.after(line);
                }
                (_, Some((host, command))) => {
                    continues = Continues::No.after(command);
                    steps.push(Step {
                        host: host.to_owned(),
                        command: command.to_owned(),
                        output: Vec::new(),
                        output_start: next_line,
                    });
                }
                (Some(step), None) => step.output.push(line.clone()),
                (None, None) => panic!("the block in line {} does not begin with a prompt", self.line),
            }
        }
        steps
    }

    /// Whether a command has printed what the page shows.
    pub(super) fn accepts(&self, step: &Step, printed: &str) -> bool {
        let normal = |line: &str| match self.comment == NUMBERS_DIFFER {
            true => without_numbers(line),
            false => line.trim_end().to_owned(),
        };
        let shown: Vec<String> = trimmed(step.output.iter().map(|line| normal(line)).collect());
        let printed: Vec<String> = trimmed(printed.lines().map(normal).collect());

        same_lines(&shown, &printed) || (step.has_terminal() && same_line(&stable(&shown), &stable(&printed)))
    }
}

/// Whether the next line belongs to the command.
#[derive(Clone, PartialEq, Eq)]
enum Continues {
    No,
    /// The line ended with a backslash.
    Line,
    /// Until the next quotation mark.
    Quote,
    /// Until this word.
    Heredoc(String),
}

impl Continues {
    fn after(&self, line: &str) -> Continues {
        if let Continues::Heredoc(end) = self {
            return if line == end { Continues::No } else { self.clone() };
        }
        if let Some((_, end)) = line.split_once("<<") {
            return Continues::Heredoc(end.to_owned());
        }
        let has_odd_quotes = line.matches('\'').count() % 2 == 1;
        match (has_odd_quotes != (*self == Continues::Quote), line.ends_with('\\')) {
            (true, _) => Continues::Quote,
            (false, true) => Continues::Line,
            (false, false) => Continues::No,
        }
    }
}

/// All fenced blocks of a page.
pub(super) fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().enumerate();
    let mut comment = "";
    while let Some((index, line)) = lines.next() {
        let Some(language) = line.trim_start().strip_prefix("```") else {
            comment = line.trim();
            continue;
        };
        let indent = line.len() - line.trim_start().len();
        let text = lines.by_ref().map(|(_, line)| line.get(indent..).unwrap_or_default());
        let text = text.take_while(|line| !line.starts_with("```")).map(str::to_owned).collect();
        let (language, comment) = (language.to_owned(), std::mem::take(&mut comment).to_owned());
        blocks.push(Block { line: index + 1, language, text, comment });
    }
    blocks
}

/// Splits a line such as `host1# command` or `client$ command` into the name of the host and the command.
fn prompt(line: &str) -> Option<(&str, &str)> {
    let (host, rest) = line.split_at(line.find(['#', '$'])?);
    let is_name = host.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    rest.get(1..)?.strip_prefix(' ').filter(|_| is_name).map(|command| (host, command))
}

/// The lines without empty ones at the beginning and at the end.
fn trimmed(mut lines: Vec<String>) -> Vec<String> {
    while lines.last().is_some_and(String::is_empty) {
        lines.pop();
    }
    let first = lines.iter().position(|line| !line.is_empty()).unwrap_or(0);
    lines.split_off(first)
}

/// The words of a line, with `0` for each word that has a digit.
fn without_numbers(line: &str) -> String {
    let words = line.split_whitespace();
    let words = words.map(|word| if word.contains(|c: char| c.is_ascii_digit()) { "0" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// A view in one line and without its times, counts and ids, which also decide about the widths of its columns.
fn stable(lines: &[String]) -> String {
    let words = stable_words(&lines.join(" ")).join(" ");

    // A client that retries sends one packet or several while a command runs, so the plural differs with the count.
    words.replace("packets", "packet").replace(" …", "…").replace("… ", "…")
}

fn same_lines(shown: &[String], printed: &[String]) -> bool {
    match shown.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line.trim() == "…" => {
            (0..=printed.len()).any(|omitted| same_lines(rest, &printed[omitted..]))
        }
        Some((line, rest)) => printed
            .split_first()
            .is_some_and(|(first, others)| same_line(line, first) && same_lines(rest, others)),
    }
}

fn same_line(shown: &str, printed: &str) -> bool {
    let Some((start, rest)) = shown.split_once(OMITTED) else { return shown == printed };
    let Some(printed) = printed.strip_prefix(start) else { return false };
    let mut ends = (0..=printed.len()).filter(|end| printed.is_char_boundary(*end));
    ends.any(|end| same_line(rest, &printed[end..]))
}

/// The block of a page that must have exactly one.
fn only_block(page: &str) -> Block {
    let [block] = <[Block; 1]>::try_from(blocks(page)).expect("one block");
    block
}

#[test]
fn commands_are_separated_from_their_output() {
    let page = "
<!-- test: numbers differ -->
```console
host1# cat <<EOF
# no prompt
EOF
# no prompt
took 5 ms

client$ ls \\
  -l 'a
b'
```
";
    let block = only_block(page);
    let step = |host: &str, command: &str, output: &[&str], output_start: usize| Step {
        output_start,
        host: host.to_owned(),
        command: command.to_owned(),
        output: output.iter().map(ToString::to_string).collect(),
    };
    let steps = block.steps();
    let first = step("host1", "cat <<EOF\n# no prompt\nEOF", &["# no prompt", "took 5 ms", ""], 6);
    assert_eq!(steps, [first, step("client", "ls \\\n  -l 'a\nb'", &[], 12)]);
    assert!(block.accepts(&steps[0], "# no prompt\ntook 71 ms\n"));
    assert!(!block.accepts(&steps[0], "# no prompt\ntook ms\n"));
    assert!(!block.accepts(&steps[0], "took 5 ms\n"));
}

#[test]
fn view_may_differ_only_in_times_counts_and_ids() {
    let page = "```console\n# appliance drops\n12  5 s ago  5432/tcp  denied\n```";
    let block = only_block(page);
    let step = &block.steps()[0];

    assert!(block.accepts(step, "3  now  5432/tcp  denied"));
    assert!(!block.accepts(step, "3  now  5433/tcp  denied"));
    assert!(!block.accepts(step, "3  now  5432/tcp"));
}

#[test]
fn view_may_count_one_packet_or_several() {
    let page = "```console\n# appliance trace --live\nmy-host: 1 packet in eth0: denied\n```";
    let block = only_block(page);
    let step = &block.steps()[0];

    assert!(block.accepts(step, "my-host: 2 packets in eth0: denied"));
    assert!(!block.accepts(step, "my-host: 2 packets in eth0: allowed"));
    assert!(!block.accepts(step, "my-host: no packets in eth0: denied"));
}

#[test]
fn dots_stand_for_omitted_text() {
    let check = |shown: &[&str], printed: &[&str]| {
        let owned = |lines: &[&str]| lines.iter().map(ToString::to_string).collect::<Vec<_>>();
        same_lines(&owned(shown), &owned(printed))
    };
    assert!(check(&["a", "…", "d"], &["a", "b", "c", "d"]));
    assert!(check(&["a", "…"], &["a"]));
    assert!(!check(&["a", "…", "d"], &["a", "b"]));
    assert!(check(&["took … ms"], &["took 17 ms"]));
    assert!(!check(&["took … ms"], &["took 17 s"]));
}
