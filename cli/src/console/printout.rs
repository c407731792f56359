//! The result of a command in all of its forms, from which the console prints one.
//!
//! | standard output | `-o` | form |
//! |---|---|---|
//! | anything | `json`, `yaml` | the data |
//! | a terminal | `table`, `wide` | the view, which can improve with each release |
//! | a pipe, or any output with `--json` | `table`, `wide` | the released text, which scripts read |
//!
//! Only the chosen form is calculated. A result without a view shows its text on a terminal too.

use appliance_resources::{Message, yaml};
use clap::ValueEnum;
use serde_json::Value;

use super::Console;
use crate::output::json;
use crate::views::page::Page;
use crate::views::screen::Screen;

/// The output format of these commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A table or text.
    #[default]
    Table,
    /// A table with more columns.
    Wide,
    /// The response of the node as JSON.
    Json,
    /// The response of the node as YAML.
    Yaml,
}

impl OutputFormat {
    /// Whether this is JSON or YAML.
    pub(crate) fn is_data(self) -> bool {
        matches!(self, OutputFormat::Json | OutputFormat::Yaml)
    }

    pub(crate) fn is_wide(self) -> bool {
        self == OutputFormat::Wide
    }
}

/// What a command hands to [`Console::print`]. A form that it lacks prints nothing.
#[derive(Default)]
pub(crate) struct Printout<'a> {
    format: OutputFormat,
    data: Option<Box<dyn FnOnce() -> Value + 'a>>,
    text: Option<Box<dyn FnOnce() -> String + 'a>>,
    view: Option<Box<dyn FnOnce(Screen) -> Page + 'a>>,
    /// In a pipe, the notes and the warnings follow the text on standard error, because the released text must not grow. A view says the
    /// same in its own layout.
    notes: Vec<Message>,
    warnings: Vec<Message>,
}

impl<'a> Printout<'a> {
    /// The result of a command that has the flag `-o`.
    pub(crate) fn in_format(format: OutputFormat) -> Printout<'a> {
        Printout { format, ..Printout::default() }
    }

    pub(crate) fn data(self, data: impl FnOnce() -> Value + 'a) -> Printout<'a> {
        Printout { data: Some(Box::new(data)), ..self }
    }

    pub(crate) fn for_pipe(self, text: impl FnOnce() -> String + 'a) -> Printout<'a> {
        Printout { text: Some(Box::new(text)), ..self }
    }

    pub(crate) fn for_terminal(self, view: impl FnOnce(Screen) -> Page + 'a) -> Printout<'a> {
        Printout { view: Some(Box::new(view)), ..self }
    }

    /// Shows the text on a terminal too if the condition holds, for example because only the text has all columns for `-o wide`.
    pub(crate) fn without_view_if(self, condition: bool) -> Printout<'a> {
        if condition { Printout { view: None, ..self } } else { self }
    }

    /// Adds a line for standard error that only the text needs.
    pub(crate) fn pipe_note(mut self, note: impl Into<Message>) -> Printout<'a> {
        self.notes.push(note.into().then("\n"));
        self
    }

    /// Adds warnings that only the text needs.
    pub(crate) fn pipe_warnings(mut self, warnings: impl IntoIterator<Item: Into<Message>>) -> Printout<'a> {
        self.warnings.extend(warnings.into_iter().map(Into::into));
        self
    }
}

impl Console {
    /// Prints the form that fits the flags and the reader.
    pub(crate) fn print(&mut self, printout: Printout<'_>) {
        let Printout { format, data, text, view, notes, warnings } = printout;

        match (format, self.screen().zip(view)) {
            (OutputFormat::Json, _) => self.out(&data.map(|data| json::render(&data())).unwrap_or_default()),
            (OutputFormat::Yaml, _) => self.out(&data.map(|data| yaml::write(&data())).unwrap_or_default()),
            (_, Some((screen, view))) => self.show(view(screen)),
            (_, None) => {
                self.out(&text.map(|text| text()).unwrap_or_default());
                notes.into_iter().for_each(|note| self.err(note));
                warnings.into_iter().for_each(|warning| self.warn(warning));
            }
        }
    }

    /// Whether [`Console::print`] will choose the view. A view often needs facts for which a script should not wait, so a command can
    /// ask this before its requests.
    pub(crate) fn will_show_view(&self, format: OutputFormat) -> bool {
        self.screen().is_some() && !format.is_data()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_reader_and_format_gets_one_form() {
        let text = ("text\n", "note\nWarning: warning\n");
        let cases = [
            (OutputFormat::Table, false, text),
            (OutputFormat::Table, true, ("view\n", "")),
            (OutputFormat::Wide, true, text),
            (OutputFormat::Json, true, ("{\n  \"a\": 1\n}\n", "")),
            (OutputFormat::Yaml, false, ("a: 1\n", "")),
        ];

        for (format, is_terminal, expected) in cases {
            let mut console = Console::captured();
            console.screens.out = is_terminal.then_some(Screen::PLAIN);

            let printout = Printout::in_format(format)
                .data(|| json!({"a": 1}))
                .for_pipe(|| "text\n".to_owned())
                .pipe_note("note")
                .pipe_warnings(["warning"])
                .for_terminal(|screen| Page::of_prose(screen, "view\n"))
                .without_view_if(format.is_wide());
            console.print(printout);

            let (out, err) = console.take();
            assert_eq!((out.as_str(), err.as_str()), expected, "{format:?}, terminal: {is_terminal}");
        }
    }
}
