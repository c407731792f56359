//! The console, through which a command writes to standard output and standard error. Tests capture both streams in strings.
//!
//! Control characters in names and messages could change the terminal, so they are replaced. That includes a pipe, because the output of
//! `ssh HOST appliance …` ends on a terminal too. Warnings from nodes are collected in [`Warnings`] and printed before the next output,
//! each text once. If the reader closes the output (`ctl get -w | head`), the console remembers it and the command ends
//! without an error.
//!
//! A terminal and a pipe get the same words, each in the style of its [`Screen`]. With `--json`, standard output gets only the fields that the
//! command has noted.
//!
//! [`progress`] is the line that a terminal shows during a wait, [`outcome`] collects the result for `--json`, and [`logging`] prints the
//! lines of `--log-level`. A long view goes to the [`pager`].

pub(crate) mod logging;
pub(crate) mod outcome;
pub(crate) mod pager;
pub(crate) mod printout;
pub(crate) mod progress;
mod warnings;

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};

use appliance_resources::Message;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::message::Flag;
use serde_json::Value;

use crate::console::outcome::{JsonResult, Outcome, WayBack};
use crate::console::pager::Pager;
use crate::console::progress::Progress;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::lagging;
use crate::output::{json, printable, without_control_characters};
use crate::views::page::Page;
use crate::views::screen::Screen;

pub(crate) use self::warnings::Warnings;

/// Escape sequences of a VT100.
const SAVE_CURSOR: &str = "\x1b7";
const RESTORE_CURSOR: &str = "\x1b8";
const ERASE_PREVIOUS_LINE: &str = "\x1b[A\r\x1b[K";
const ERASE_LINE: &str = "\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";
const CURSOR_HOME: &str = "\x1b[H";

/// The two output streams of a command.
pub(crate) struct Console {
    sink: Sink,
    closed: bool,
    warnings: Warnings,
    progress: Progress,
    outcome: Outcome,
    /// With `--json`, the type of the result. The text for standard output then goes into the outcome.
    json: Option<JsonResult>,
    /// Standard output is a terminal.
    pub(crate) terminal: bool,
    pub(crate) screens: Screens,
    /// Whether the user's Go template writes the result. A pipe gets the control characters of the template itself, such as a separator.
    pub(crate) has_template: bool,
    /// Whether standard output is kept for JSON or YAML, so that a plan must not appear there.
    pub(crate) has_data: bool,
    /// Only a command that shows one view and ends has a pager.
    pub(crate) pager: Option<Pager>,
    /// While a watch prepares its next screen (a *frame*), both streams go here.
    frame: Option<String>,
    /// The flags that this command does not have. Errors and warnings omit the hints that suggest them.
    pub(crate) lacking_flags: &'static [Flag],
    /// Whether the command shows a plan, so that the warnings which repeat its rows are left out.
    pub(crate) omits_plan_warnings: bool,
    /// The warnings that were left out for the plan. They are printed after all if the plan fails.
    omitted_warnings: Vec<CommandWarning>,
}

/// What the two streams can show.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Screens {
    pub(crate) out: Screen,
    pub(crate) err: Screen,
}

impl Screens {
    const PIPES: Screens = Screens { out: Screen::PLAIN, err: Screen::PLAIN };
}

#[derive(Debug)]
enum Sink {
    Process,
    #[cfg_attr(not(test), allow(dead_code, reason = "only tests capture the output"))]
    Captured {
        out: String,
        err: String,
        /// After this many further prints, standard output counts as closed.
        prints_left: usize,
    },
}

impl Console {
    /// The streams of this process.
    pub(crate) fn of_process(screens: Screens) -> Console {
        Console {
            progress: Progress::on_terminal(),
            terminal: io::stdout().is_terminal(),
            screens,
            ..Console::silent()
        }
    }

    /// A console for requests in the background, which shows no progress.
    pub(crate) fn silent() -> Console {
        Console {
            sink: Sink::Process,
            closed: false,
            warnings: Warnings::default(),
            progress: Progress::default(),
            outcome: Outcome::default(),
            json: None,
            terminal: false,
            screens: Screens::PIPES,
            has_template: false,
            has_data: false,
            pager: None,
            frame: None,
            lacking_flags: &[],
            omits_plan_warnings: false,
            omitted_warnings: Vec::new(),
        }
    }

    /// The style of standard output.
    pub(crate) fn screen(&self) -> Screen {
        self.screens.out
    }

    /// Prints to standard output, without a change of its words or its layout.
    pub(crate) fn out(&mut self, text: &str) {
        self.print_warnings();

        let stays_whole = self.has_template && !self.terminal;
        let text = if stays_whole { Cow::Borrowed(text) } else { without_control_characters(text) };

        self.print_or_collect(&text);
    }

    fn print_or_collect(&mut self, text: &str) {
        if self.is_json() {
            self.outcome.record().output.push_str(text);
        } else {
            self.print_out(text);
        }
    }

    /// Prints sentences to standard output, which are wrapped on a terminal.
    pub(crate) fn say(&mut self, message: impl Into<Message>) {
        self.show(Page::of_prose(self.screen(), message));
    }

    /// Prints a view to standard output.
    pub(crate) fn show(&mut self, page: Page) {
        self.print_warnings();

        let has_unicode = page.screen().has_unicode;
        let text = page.finish();
        let was_paged = match &self.pager {
            Some(pager) if pager.is_needed_for(&text) => {
                self.progress.interrupt(|| pager.show(&text, has_unicode))
            }
            _ => false,
        };
        if !was_paged {
            self.print_or_collect(&text);
        }
    }

    /// Prints a view to standard error, because standard output has data.
    pub(crate) fn show_aside(&mut self, view: impl FnOnce(Screen) -> Page) {
        self.print_warnings();
        self.write_err(&view(self.screens.err).finish());
    }

    /// Begins to collect all output for one frame of a watch. The warnings of the previous frame can appear again.
    pub(crate) fn begin_frame(&mut self) {
        self.warnings.forget();
        self.frame = Some(String::new());
    }

    /// Returns what was collected, and prints to the streams again.
    pub(crate) fn take_frame(&mut self) -> String {
        self.print_warnings();
        self.frame.take().unwrap_or_default()
    }

    /// Replaces the contents of the screen. The old lines are overwritten one by one, because a cleared screen would flicker.
    pub(crate) fn redraw<'a>(&mut self, lines: impl Iterator<Item = &'a str>) {
        let lines: String = lines.map(|line| format!("{ERASE_LINE}{line}\n")).collect();
        self.print_out(&format!("{CURSOR_HOME}{lines}{ERASE_BELOW}"));
    }

    /// Replaces the line above the cursor, which stays where the user types.
    pub(crate) fn replace_previous_line(&mut self, line: &str) {
        self.print_out(&format!("{SAVE_CURSOR}{ERASE_PREVIOUS_LINE}{}{RESTORE_CURSOR}", printable(line)));
    }

    /// Writes to standard output and flushes it, so that the rows of a watch appear at once.
    fn print_out(&mut self, text: &str) {
        if let Some(frame) = &mut self.frame {
            return frame.push_str(text);
        }

        match &mut self.sink {
            Sink::Process => {
                let mut stdout = io::stdout().lock();
                let print = || stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
                self.closed |= self.progress.interrupt(print).is_err();
            }
            Sink::Captured { out, prints_left, .. } => {
                out.push_str(text);
                *prints_left = prints_left.saturating_sub(1);
                self.closed |= *prints_left == 0;
            }
        }
    }

    /// Switches to `--json`.
    pub(crate) fn begin_json(&mut self, result: JsonResult) {
        self.json = Some(result);
        self.screens.out = Screen::PLAIN;
        self.pager = None;
    }

    /// Lets a command print its JSON itself, as `get` does. Returns whether the command has `--json`.
    pub(crate) fn take_json_flag(&mut self) -> bool {
        self.json = self.json.and(Some(JsonResult::Own));
        self.json.is_some()
    }

    /// Whether the console collects a result for `--json`.
    pub(crate) fn is_json(&self) -> bool {
        self.json.is_some_and(|result| result != JsonResult::Own)
    }

    /// Adds fields to the result of `--json`.
    pub(crate) fn note_json(&mut self, fields: impl FnOnce() -> Value) {
        if self.is_json()
            && let Value::Object(fields) = fields()
        {
            self.outcome.record().fields.extend(fields);
        }
    }

    /// Appends an item to a list in the result of `--json`, unless the item is null.
    pub(crate) fn push_json(&mut self, list: &str, item: impl FnOnce() -> Value) {
        if self.is_json()
            && let Value::Array(items) =
                self.outcome.record().fields.entry(list).or_insert(Value::Array(Vec::new()))
        {
            items.extend(Some(item()).filter(|item| !item.is_null()));
        }
    }

    /// Prints the noted fields at once. A command that keeps running prints one such object for each of its results.
    pub(crate) fn flush_json(&mut self) {
        let fields = self.outcome.take().fields;
        if !fields.is_empty() {
            self.print_out(&without_control_characters(&json::render(&fields.into())));
        }
    }

    /// Where a command notes what it has changed.
    pub(crate) fn outcome(&self) -> Outcome {
        self.outcome.clone()
    }

    /// Warns of the hosts that do not enforce the change of the command, unless its view has named them already. Also warns of the hosts
    /// that cannot save the change for their next boot.
    pub(crate) fn print_missing(&mut self) {
        let unsaved = std::mem::take(&mut self.outcome.record().unsaved);
        if let Some(warning) = lagging::unsaved(&unsaved) {
            self.warn(warning);
        }

        if let Some((missing, intent)) = self.outcome.take_missing() {
            missing.lines(intent).into_iter().for_each(|line| self.warn(line));
        }
    }

    /// Says how to take back a stored change that cuts off the operator.
    pub(crate) fn print_way_back(&mut self) {
        let command = match self.outcome.needed_way_back() {
            Some(WayBack::Undo) => Message::default().mention("undo"),
            Some(WayBack::OppositeCommand) => "the opposite command with --local".into(),
            None => return,
        };
        self.err(Message::from("To take the change back, run ").then(command).then(" before you log out.\n"));
    }

    /// Prints the result for `--json`, if the command has that flag.
    pub(crate) fn print_outcome(&mut self, status: &Result<ExitStatus, CommandError>) {
        let Some(result) = self.json.take_if(|result| *result != JsonResult::Own || status.is_err()) else {
            return;
        };

        let mut record = self.outcome.take();
        record.error = match status {
            Ok(ExitStatus::NotConfirmed) => Some("the change was not confirmed".to_owned()),
            Ok(ExitStatus::NoAnswer) => Some("no member answers".to_owned()),
            // The fields of a query say why it has this status, as the problems of `cluster check` do.
            Ok(ExitStatus::Failure) if result == JsonResult::Change || record.fields.is_empty() => {
                Some("the command has failed; standard error has the cause".to_owned())
            }
            Ok(_) => None,
            Err(error) => Some(self.fitting(&error.message).to_string().trim_end().to_owned()),
        };
        self.out(&json::render(&record.into_json(result)));
    }

    /// Prints to standard error.
    pub(crate) fn err(&mut self, message: impl Into<Message>) {
        self.print_warnings();

        self.write_err(&Page::of_prose(self.screens.err, self.fitting(message)).finish());
    }

    /// Prints the error with which a command ends, with exactly one line break after it.
    pub(crate) fn report(&mut self, error: &CommandError) {
        self.print_warnings();

        let text = Page::of_prose(self.screens.err, self.fitting(&error.message)).finish();
        self.write_err(&format!("{}\n", text.trim_end_matches('\n')));
    }

    /// Prints those warnings of a node that are not printed yet, and notes their reasons for `--json`.
    pub(crate) fn warn_of<'a>(&mut self, warnings: impl IntoIterator<Item = &'a CommandWarning>) {
        for warning in warnings {
            // A program that shows only the warnings of `--json` needs them all.
            if warning.is_in_plan && self.omits_plan_warnings && !self.is_json() {
                self.omitted_warnings.push(warning.clone());
                continue;
            }
            self.outcome.record().note_warning(warning.reason, self.warnings.located(warning.text()));
            self.warnings.add(std::iter::once(warning.text()));
        }
        self.print_warnings();
    }

    /// Prints the warnings that were left out for a plan, because the plan has failed or lacks rows.
    pub(crate) fn print_omitted_warnings(&mut self) {
        self.omits_plan_warnings = false;
        let omitted = std::mem::take(&mut self.omitted_warnings);
        self.warn_of(&omitted);
    }

    /// Prints the warnings that arrived since the last output.
    pub(crate) fn print_warnings(&mut self) {
        for warning in self.warnings.take() {
            self.warn(warning);
        }
    }

    /// Prints a warning to standard error.
    pub(crate) fn warn(&mut self, warning: impl Into<Message>) {
        self.warn_with_reason(WarningReason::Other, warning);
    }

    /// Prints a warning that has this reason in the result of `--json`.
    pub(crate) fn warn_with_reason(&mut self, reason: WarningReason, warning: impl Into<Message>) {
        let warning = warning.into();
        if self.is_json() {
            self.outcome.record().note_warning(reason, &warning);
        }

        let mut page = Page::new(self.screens.err);
        page.warning(&self.fitting(warning));
        self.write_err(&page.finish());
    }

    /// The place where a client adds warnings from nodes.
    pub(crate) fn warnings(&self) -> Warnings {
        self.warnings.clone()
    }

    /// Removes the hints about flags that this command does not have.
    fn fitting(&self, message: impl Into<Message>) -> Message {
        message.into().without_flags(self.lacking_flags)
    }

    fn write_err(&mut self, text: &str) {
        if let Some(frame) = &mut self.frame {
            return frame.push_str(text);
        }

        match &mut self.sink {
            Sink::Process => {
                let print = || io::stderr().lock().write_all(text.as_bytes());
                self.closed |= self.progress.interrupt(print).is_err();
            }
            Sink::Captured { err, .. } => err.push_str(text),
        }
    }

    /// What is shown while a command takes long.
    pub(crate) fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Whether the reader closed the output.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// A console that keeps its output, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn captured() -> Console {
        Console {
            sink: Sink::Captured { out: String::new(), err: String::new(), prints_left: usize::MAX },
            ..Console::silent()
        }
    }

    /// Closes the output after this many prints, to end commands that would run forever.
    #[cfg(test)]
    pub(crate) fn close_after(&mut self, prints: usize) {
        if let Sink::Captured { prints_left, .. } = &mut self.sink {
            *prints_left = prints;
        }
    }

    /// Takes the captured output: standard output, then standard error.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn take(&mut self) -> (String, String) {
        match &mut self.sink {
            Sink::Process => Default::default(),
            Sink::Captured { out, err, .. } => (std::mem::take(out), std::mem::take(err)),
        }
    }
}

#[test]
fn error_ends_with_exactly_one_line_break() {
    for text in ["a\n\nb", "a\n\nb\n", "a\n\nb\n\n"] {
        let mut console = Console::captured();
        console.report(&text.into());
        assert_eq!(console.take().1, "a\n\nb\n", "{text:?}");
    }
}
