//! Splits the text of a rules file into commands and their words, with the quotes, comments and continued lines of a shell.
//!
//! Nothing is expanded, so a line means the same everywhere.

use appliance_resources::text::lookalike;

/// One command.
#[derive(Debug, PartialEq)]
pub(super) struct Line {
    /// The number of the line in which the command begins, counted from 1.
    pub(super) number: u64,
    /// The words without a prefix such as `sudo appliance`, or why the line cannot be split.
    pub(super) words: Result<Vec<String>, String>,
    /// A hint about a character that only looks like an ASCII one. It is added to the error if the command cannot be parsed.
    pub(super) hint: Option<String>,
}

/// The lines that have a command. Each is read only when the caller takes it, so that the caller can stop at a limit.
pub(super) fn split(text: &str) -> impl Iterator<Item = Line> {
    let mut lines = text.lines().zip(1..).peekable();
    let commands = std::iter::from_fn(move || {
        let number = lines.peek()?.1;
        let mut joined = String::new();
        let mut scanner = Scanner::default();

        for (line, _) in lines.by_ref() {
            // An editor does not show a blank after the backslash.
            let line = line.trim_end();
            match line.strip_suffix('\\') {
                Some(start) if !scanner.ends_in_comment(start) => joined.push_str(start),
                _ => {
                    joined.push_str(line);
                    return Some(Line { number, words: words(&joined), hint: lookalike(&joined) });
                }
            }
        }
        let why = "the file ends after a backslash, so it may have been cut off".to_owned();
        Some(Line { number, words: Err(why), hint: None })
    });
    let is_blank = |line: &Line| line.words.as_ref().is_ok_and(Vec::is_empty);
    commands.filter(move |line| !is_blank(line))
}

/// Follows the quotes of one command over its lines, to find out where a comment begins.
#[derive(Default)]
struct Scanner {
    quote: Option<char>,
    is_escaped: bool,
    is_in_word: bool,
}

impl Scanner {
    /// Scans the next line of the command, and returns whether it ends in a comment. A backslash there does not continue the command.
    fn ends_in_comment(&mut self, text: &str) -> bool {
        for letter in text.chars() {
            let is_escaped = std::mem::take(&mut self.is_escaped);
            match (self.quote, letter) {
                _ if is_escaped => {}
                (None | Some('"'), '\\') => self.is_escaped = true,
                (Some(quote), _) if quote == letter => self.quote = None,
                (None, '"' | '\'') => self.quote = Some(letter),
                (None, '#') if !self.is_in_word => return true,
                _ => {}
            }
            self.is_in_word = is_escaped || !matches!(letter, ' ' | '\t');
        }
        false
    }
}

/// Splits one command, and drops the prefixes of a pasted line: `$`, `sudo`, `appliance` and `ctl`.
fn words(line: &str) -> Result<Vec<String>, String> {
    let mut words = shlex::split(line).ok_or("a quote is not closed")?;
    let count = words.len();
    let is_program = |word: &str| word.rsplit('/').next() == Some("appliance");
    for is_prefix in
        [|word: &str| word == "$", |word: &str| word == "sudo", is_program, |word: &str| word == "ctl"]
    {
        if words.first().is_some_and(|first| is_prefix(first)) {
            words.remove(0);
        }
    }
    if words.is_empty() && count > 0 {
        return Err("the line has no command".to_owned());
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[(u64, Result<&str, &str>)]) {
        let found: Vec<_> =
            split(text).map(|line| (line.number, line.words.map(|words| words.join("|")))).collect();
        let found: Vec<_> =
            found.iter().map(|(number, words)| (*number, words.as_deref().map_err(String::as_str))).collect();
        assert_eq!(found, expected, "{text:?}");
    }

    #[test]
    fn lines_are_read_as_in_a_shell() {
        check("# hosts\n\n  allow 80 --comment 'a # b' # why\r\n", &[(3, Ok("allow|80|--comment|a # b"))]);
        check(
            "$ sudo /usr/bin/appliance ctl allow 80 \\ \r\n\t--to web1\nappliance deny 1",
            &[(1, Ok("allow|80|--to|web1")), (3, Ok("deny|1"))],
        );
        check("# allow 80 \\\nallow 81 # c:\\\nallow 82", &[(2, Ok("allow|81")), (3, Ok("allow|82"))]);
        check("allow --comment \"$HOME \\\n* x\"", &[(1, Ok("allow|--comment|$HOME * x"))]);
    }

    #[test]
    fn only_a_hash_at_the_beginning_of_a_word_ends_a_continuation() {
        check("a b#c \\\n' #\\\n' \\ #\\\n d #\\\ne", &[(1, Ok("a|b#c| #| #|d")), (5, Ok("e"))]);
    }

    #[test]
    fn broken_line_does_not_take_the_next_one_with_it() {
        check(
            "allow --comment it's\nallow 80\nsudo",
            &[(1, Err("a quote is not closed")), (2, Ok("allow|80")), (3, Err("the line has no command"))],
        );
        check("allow 22 \\\n", &[(1, Err("the file ends after a backslash, so it may have been cut off"))]);
    }
}
