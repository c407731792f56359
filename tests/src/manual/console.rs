//! Reads the `console` blocks of a Markdown page: commands with a prompt, and their output.
//!
//! A comment before a block is invisible for readers of the page:
//!
//! * `<!-- test: skip, REASON -->`: the block cannot run in a test.
//! * `<!-- test: variable: change {number}; {trial} -->`: these parts of the output differ between two runs, and all others must be equal.
//!   `comparison.rs` lists the fields. Mark every revision, age, countdown and count of packets, because a slow machine changes them.
//!
//! What the reader need not see, such as traffic or a wait, is in a file of its own; see `setup.rs`.

use super::comparison::Marks;

const SKIP: &str = "<!-- test: skip, ";
const VARIABLE: &str = "<!-- test: variable: ";

/// A fenced block of a page.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    /// The line of its fence, from 1.
    pub line: usize,
    /// The word after the fence.
    pub language: String,
    /// The lines between the fences.
    pub text: Vec<String>,
    /// The comment before the block.
    comment: String,
}

/// A command, and what the page shows as its output.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The name of the host in the prompt `host1#`. Empty for the prompt `#`.
    pub host: String,
    /// The command, with the lines that continue it.
    pub command: String,
    /// The lines up to the next prompt.
    pub output: Vec<String>,
    /// The position in the page of the line after the command, from 0.
    pub output_start: usize,
}

impl Step {
    /// Whether the command runs in a terminal. One that begins with `appliance ctl` writes into a pipe, as
    /// in a script.
    pub fn has_terminal(&self) -> bool {
        let starts = |start: &str| self.command.starts_with(start);

        (starts("appliance ") || starts("ssh -t "))
            && !starts("appliance ctl ")
            && !self.command.ends_with('&')
    }
}

impl Block {
    /// Whether the block cannot run in a test.
    pub fn is_skipped(&self) -> bool {
        self.comment.starts_with(SKIP)
    }

    /// The commands of the block. The first line decides whether the prompts have the names of hosts, because output may begin
    /// with `#`, too.
    pub fn steps(&self) -> Vec<Step> {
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
    pub fn accepts(&self, step: &Step, printed: &str) -> bool {
        self.marks().accept(&step.output.join("\n"), printed)
    }

    /// The parts of the output that may vary.
    pub fn marks(&self) -> Marks {
        Marks::parse(self.comment.strip_prefix(VARIABLE).unwrap_or_default().trim_end_matches("-->"))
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
pub fn blocks(page: &str) -> Vec<Block> {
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
        let language = language.to_owned();
        let comment = std::mem::take(&mut comment).to_owned();
        blocks.push(Block { line: index + 1, language, text, comment });
    }
    blocks
}

/// Splits a line such as `host1# command` or `client$ command` into the name of the host and the command.
fn prompt(line: &str) -> Option<(&str, &str)> {
    let (host, rest) = line.split_at(line.find(['#', '$'])?);
    let is_name = host.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    let command = rest.get(1..)?.strip_prefix(' ')?;

    is_name.then_some((host, command))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The block of a page that must have exactly one.
    fn only_block(page: &str) -> Block {
        let [block] = <[Block; 1]>::try_from(blocks(page)).expect("one block");
        block
    }

    #[test]
    fn commands_are_separated_from_their_output() {
        let page = "
<!-- test: variable: took {duration} -->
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
    fn marks_apply_only_to_the_next_block() {
        let example = "```console\n# appliance trial confirm\nKept as change 19.\n```\n";
        let page = format!("{VARIABLE}change {{number}} -->\n{example}{example}");
        let accepts = |block: &Block| block.accepts(&block.steps()[0], "Kept as change 20.");

        assert_eq!(Vec::from_iter(blocks(&page).iter().map(accepts)), [true, false]);
    }
}
