//! The `Page` to which every view writes. It wraps sentences between words, and keeps each command in a form that can be pasted.
//!
//! The names of programs and the comments of rules can contain anything. So a [`Span`] replaces control characters, and only the page adds
//! escape sequences.

use appliance_resources::Message;
use appliance_resources::message::Style;
use appliance_resources::text::printable;
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use super::screen::{Mark, Screen, Tone};
use crate::facts::fact::{Fact, Severity};

/// The indentation of everything below a heading.
pub(crate) const INDENT: usize = 2;

/// The indentation of a text that does not fit in its column.
pub(super) const SHALLOW: usize = 6;

/// Upper limit for the width of the column with the titles of facts. A longer title does not widen it for the others.
const TITLE_WIDTH_MAX: usize = 20;

/// What a shell needs to continue a command on the next line.
const CONTINUATION: &str = " \\";

/// A piece of text with one tone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Span {
    text: String,
    /// In JSON this is `style`, so that the web page can treat a span like a part of a `Message`.
    #[serde(rename = "style")]
    tone: Tone,
}

/// Neighbouring parts of a message that have the same style.
struct Run {
    text: String,
    style: Style,
}

/// The text of a view so far.
pub(crate) struct Page {
    screen: Screen,
    text: String,
    /// The current line, and its width.
    line: Vec<Span>,
    column: usize,
    /// The blanks before the next word. They are dropped at the end of a line.
    blanks: usize,
}

impl Span {
    pub(crate) fn new(text: impl AsRef<str>, tone: Tone) -> Span {
        Span { text: printable(text.as_ref()), tone }
    }

    pub(crate) fn plain(text: impl AsRef<str>) -> Span {
        Span::new(text, Tone::Plain)
    }

    pub(crate) fn width(&self) -> usize {
        self.text.width()
    }

    /// The sentences of a message in this tone, and its commands in theirs.
    pub(crate) fn of_message(message: impl Into<Message>, tone: Tone) -> Vec<Span> {
        Span::of_runs(&runs(&message.into()), tone)
    }

    fn of_runs(runs: &[Run], tone: Tone) -> Vec<Span> {
        let spans = runs.iter().flat_map(|run| match run.style {
            Style::Command => vec![Span::new(&run.text, Tone::Command)],
            Style::Prose | Style::Verbatim => Span::of_prose(&run.text, tone),
        });
        spans.collect()
    }

    /// Splits a sentence into spans. Backticks mark a command inside it.
    fn of_prose(mut rest: &str, tone: Tone) -> Vec<Span> {
        let mut spans = Vec::new();
        while let Some((before, quoted)) = rest.split_once('`')
            && let Some((command, after)) = quoted.split_once('`')
        {
            // Punctuation must not begin the next line.
            let punctuation = after.len() - after.trim_start_matches(['.', ',', ';', ':', ')']).len();
            spans.push(Span::new(before, tone));
            spans.push(Span::new(format!("`{command}`{}", &after[..punctuation]), Tone::Command));
            rest = &after[punctuation..];
        }
        spans.push(Span::new(rest, tone));
        spans
    }
}

impl Page {
    pub(crate) fn new(screen: Screen) -> Page {
        Page { screen, text: String::new(), line: Vec::new(), column: 0, blanks: 0 }
    }

    /// A page that has only these sentences.
    pub(crate) fn of_prose(screen: Screen, message: impl Into<Message>) -> Page {
        let mut page = Page::new(screen);
        page.prose(message);
        page
    }

    pub(crate) fn screen(&self) -> Screen {
        self.screen
    }

    /// The symbol of a mark, with the blank after it.
    pub(crate) fn mark(&self, mark: Mark) -> Span {
        Span::new(format!("{} ", self.screen.symbol(mark)), mark.tone())
    }

    /// One paragraph, whose further lines are indented more than the first.
    pub(crate) fn paragraph(&mut self, indent: usize, spans: &[Span]) {
        self.advance_to(indent);
        self.write(spans, indent + INDENT);
        self.end_line();
    }

    /// A message as one paragraph.
    pub(crate) fn message(&mut self, indent: usize, message: impl Into<Message>, tone: Tone) {
        self.paragraph(indent, &Span::of_message(message, tone));
    }

    /// A text of any number of lines. An indented line is a command or a quotation, and stays as it is. A question keeps the cursor
    /// on its line.
    pub(crate) fn prose(&mut self, message: impl Into<Message>) {
        let mut line = Vec::new();
        for Run { text, style } in runs(&message.into()) {
            for piece in text.split_inclusive('\n') {
                line.push(Run { text: piece.trim_end_matches('\n').to_owned(), style });
                if piece.ends_with('\n') {
                    self.write_line(&std::mem::take(&mut line));
                    self.end_line();
                }
            }
        }
        self.write_line(&line);
    }

    /// A warning as one paragraph.
    pub(crate) fn warning(&mut self, warning: &Message) {
        self.write(&[Span::new("Warning: ", Tone::Warning)], 0);
        self.write_line(&runs(warning));
        self.end_line();
    }

    /// A line that is never wrapped, because a terminal copies a long line more reliably than a continued one.
    pub(crate) fn verbatim(&mut self, indent: usize, span: &Span) {
        self.advance_to(indent);
        self.push(&span.text, span.tone);
        self.end_line();
    }

    pub(crate) fn verbatim_lines(&mut self, text: &str) {
        text.lines().for_each(|line| self.verbatim(0, &Span::plain(line.trim_end())));
    }

    /// Facts with their titles in one column.
    pub(crate) fn facts(&mut self, facts: &[Fact]) {
        let widths = facts.iter().map(|fact| fact.title.width());
        let title_width = widths.filter(|width| *width <= TITLE_WIDTH_MAX).max().unwrap_or_default();
        let start = INDENT + title_width + ": ".len();

        for Fact { title, text, severity } in facts {
            self.advance_to(INDENT);
            self.write(&[Span::new(format!("{title}: "), Tone::Faint)], INDENT);
            self.blanks = self.blanks.max(start.saturating_sub(self.column));
            self.write(&Span::of_message(text, tone_of(*severity)), start.min(self.screen.width / 3));
            self.end_line();
        }
    }

    /// An empty line, unless the page is empty or ends with one.
    pub(crate) fn separate(&mut self) {
        if !self.text.is_empty() && !self.text.ends_with("\n\n") {
            self.text.push('\n');
        }
    }

    /// The text with its escape sequences.
    pub(crate) fn finish(mut self) -> String {
        self.push("", Tone::Plain);
        self.flush();
        self.text
    }

    /// The number of columns from this one to the right edge of the screen.
    pub(super) fn room_after(&self, column: usize) -> usize {
        self.screen.width.saturating_sub(column)
    }

    /// Continues at this column: on the current line if a blank fits before it, and otherwise on the next one.
    pub(super) fn advance_to(&mut self, column: usize) {
        if self.column > 0 && self.column >= column {
            self.end_line();
        }
        self.blanks = column - self.column;
    }

    /// Continues the current line. Further lines begin at `indent`.
    pub(super) fn write(&mut self, spans: &[Span], indent: usize) {
        for span in spans {
            let text = span.text.trim_start_matches(' ');
            self.blanks += span.text.len() - text.len();

            // A remark stays in one piece if the next line has room for it.
            let is_remark = span.tone == Tone::Faint;
            if is_remark && !self.fits(text.width()) && text.width() <= self.room_after(indent) {
                self.restart_at(indent);
            }
            if span.tone == Tone::Command {
                self.write_command(text, indent);
            } else {
                self.write_words(text, span.tone, indent);
            }
        }
    }

    pub(super) fn end_line(&mut self) {
        self.flush();
        self.text.push('\n');
        self.column = 0;
        self.blanks = 0;
    }

    /// Writes one line of a message. It is not wrapped if it is indented, begins with a command or with `#`, or has a verbatim part.
    fn write_line(&mut self, line: &[Run]) {
        let text: String = line.iter().map(|run| run.text.as_str()).collect();
        let stays_whole = (self.column == 0 && text.starts_with([' ', '\t', '#']))
            || line.first().is_some_and(|run| run.style == Style::Command)
            || line.iter().any(|run| run.style == Style::Verbatim);
        if !stays_whole {
            return self.write(&Span::of_runs(line, Tone::Plain), INDENT);
        }

        let (tabs, content) = text.split_at(text.len() - text.trim_start_matches('\t').len());
        self.text += tabs;
        self.push(&printable(content), Tone::Plain);
    }

    fn write_words(&mut self, text: &str, tone: Tone, indent: usize) {
        for word in text.split_inclusive(' ') {
            let content = word.trim_end_matches(' ');

            // A long list of addresses or ports has no blanks, so it is wrapped after its commas.
            let is_long = content.width() > self.room_after(indent);
            for part in content.split_inclusive(|letter| is_long && letter == ',') {
                if !self.fits(part.width()) {
                    self.wrap_before(part.width(), indent);
                }
                self.push(part, tone);
            }
            self.blanks += word.len() - content.len();
        }
    }

    /// Writes a command on one line if it fits the current or the next one. Otherwise it is split into lines that end with a backslash.
    fn write_command(&mut self, command: &str, indent: usize) {
        let width = command.width();
        if !self.fits(width) {
            self.wrap_before(width, indent);
        }
        if self.fits(width) {
            return self.push(command, Tone::Command);
        }

        for (index, part) in shell_parts(command).into_iter().enumerate() {
            if index > 0 && self.fits(" ".len() + part.width() + CONTINUATION.len()) {
                self.blanks = 1;
            } else if index > 0 {
                self.push(CONTINUATION, Tone::Command);
                self.restart_at(indent.min(SHALLOW) + INDENT);
            }
            self.push(part, Tone::Command);
        }
    }

    fn fits(&self, width: usize) -> bool {
        self.column + self.blanks + width <= self.screen.width
    }

    /// Continues on an empty line for a text of this width: at `indent` if it fits there, and otherwise no deeper than `SHALLOW`.
    fn wrap_before(&mut self, width: usize, indent: usize) {
        self.restart_at(if width <= self.room_after(indent) { indent } else { indent.min(SHALLOW) });
    }

    /// Continues at this column of an empty line.
    fn restart_at(&mut self, column: usize) {
        if self.column > 0 {
            self.end_line();
        }
        self.blanks = column;
    }

    /// Appends the pending blanks and a text to the current line, without wrapping.
    fn push(&mut self, text: &str, tone: Tone) {
        let blanks = " ".repeat(std::mem::take(&mut self.blanks));
        self.column += blanks.len() + text.width();

        match self.line.last_mut() {
            Some(last) if last.tone == tone => last.text += &(blanks + text),
            _ => self
                .line
                .extend([Span { text: blanks, tone: Tone::Plain }, Span { text: text.to_owned(), tone }]),
        }
    }

    fn flush(&mut self) {
        for Span { text, tone } in self.line.drain(..) {
            self.text += &self.screen.paint(&text, tone);
        }
    }
}

fn tone_of(severity: Severity) -> Tone {
    match severity {
        Severity::Information => Tone::Plain,
        Severity::Warning => Tone::Warning,
        Severity::Problem => Tone::Bad,
    }
}

/// Joins the parts with one style, because a line must not break where two of them meet inside a word.
fn runs(message: &Message) -> Vec<Run> {
    let groups = message.parts().chunk_by(|left, right| left.style == right.style);
    groups
        .map(|parts| Run {
            text: parts.iter().map(|part| part.text.as_str()).collect(),
            style: parts[0].style,
        })
        .collect()
}

/// The parts of a command between which a shell accepts a line break. A flag stays with its value, and a comment is not split.
fn shell_parts(command: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut quote = None;

    let mut letters = command.char_indices();
    while let Some((position, letter)) = letters.next() {
        match (quote, letter) {
            // A backslash escapes the next character, except between single quotes or backticks.
            (None | Some('"'), '\\') => drop(letters.next()),
            (None, '\'' | '"' | '`') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, '#') if position == start => break,
            (None, ' ') => {
                let part = &command[start..position];
                let awaits_value =
                    part.starts_with("--") && !part.contains(' ') && !command[position..].starts_with(" -");
                if !awaits_value {
                    parts.push(part);
                    start = position + 1;
                }
            }
            _ => {}
        }
    }
    parts.push(&command[start..]);
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prose(width: usize, text: impl Into<Message>) -> String {
        let mut page = Page::new(Screen { width, ..Screen::PLAIN });
        page.prose(text);
        page.finish()
    }

    #[test]
    fn sentences_are_wrapped_and_a_command_stays_whole() {
        assert_eq!(
            prose(
                40,
                Message::from("Warning: web1 is not protected, so the rule has no effect until: ")
                    .ctl("protect web1")
                    .then("\n")
            ),
            "Warning: web1 is not protected, so the\n  rule has no effect until:\n  appliance protect web1\n"
        );
    }

    #[test]
    fn long_command_is_continued_as_a_shell_expects() {
        let command =
            "appliance allow 5432/tcp --from 2001:db8::/32 --to db1 --comment 'Bob'\\''s orders of today'";
        let wrapped = prose(40, Message::from("To allow it: ").shell(command).then("\n"));

        assert!(wrapped.lines().all(|line| line.len() <= 40), "{wrapped}");
        assert_eq!(
            shlex::split(&wrapped.replace("To allow it:\n", "").replace("\\\n", "")),
            shlex::split(command)
        );
    }

    #[test]
    fn question_keeps_the_cursor_and_a_quotation_its_form() {
        assert_eq!(prose(80, "Continue? [y/N] "), "Continue? [y/N] ");
        assert_eq!(
            prose(10, "  a long quoted line\n\tand another\n"),
            "  a long quoted line\n\tand another\n"
        );
    }

    #[test]
    fn text_of_an_older_node_is_printed_as_it_comes() {
        let text = "it keeps its last policy until: appliance ctl cluster resume\n";

        assert_eq!(prose(20, Message::received(&Message::default(), text)), text);
    }

    #[test]
    fn wide_letters_count_twice() {
        assert_eq!(prose(10, "防火墙 规则 一\n"), "防火墙\n  规则 一\n");
    }

    #[test]
    fn only_the_page_writes_escape_sequences() {
        let mut page = Page::new(Screen { has_colour: true, ..Screen::PLAIN });
        page.paragraph(0, &[Span::new("no \x1b[2Jrule", Tone::Bad), Span::plain(" here")]);

        assert_eq!(page.finish(), "\x1b[31mno  [2Jrule\x1b[0m here\n");
    }
}
