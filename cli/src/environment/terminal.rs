//! Chooses the style of the output, and finds out what the terminal can show.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;

use rustix::termios::tcgetwinsize;

use crate::args::Form;
use crate::console::Screens;
use crate::console::pager::Pager;
use crate::views::screen::{Screen, UNLIMITED};

/// The variable that chooses between `pretty` and `plain` output if no flag does.
const FORM_VARIABLE: &str = "APPLIANCE_OUTPUT";

/// The first of these that is set names the pager.
const PAGER_VARIABLES: [&str; 2] = ["APPLIANCE_PAGER", "PAGER"];

/// On a narrower terminal, wrapping would leave room for hardly a word.
const WIDTH_MIN: usize = 40;

/// The screens of this process. `chosen` is the form that the command line asks for.
pub(crate) fn screens(chosen: Option<Form>) -> Screens {
    let is_pretty = match chosen.or_else(|| form_of_variable().ok().flatten()) {
        Some(form) => form == Form::Pretty,
        None => io::stdout().is_terminal(),
    };

    Screens {
        out: if is_pretty { screen(io::stdout()) } else { Screen::PLAIN },
        err: if is_pretty || io::stderr().is_terminal() { screen(io::stderr()) } else { Screen::PLAIN },
    }
}

/// The form that `APPLIANCE_OUTPUT` asks for.
pub(crate) fn form_of_variable() -> Result<Option<Form>, String> {
    let Some(value) = variable(FORM_VARIABLE) else { return Ok(None) };

    match value.trim().to_lowercase().as_str() {
        "pretty" => Ok(Some(Form::Pretty)),
        "plain" => Ok(Some(Form::Plain)),
        _ => Err(format!("{FORM_VARIABLE} is {value:?}, and is ignored; set it to pretty or plain")),
    }
}

/// Whether the terminal can move its cursor.
pub(crate) fn has_cursor() -> bool {
    variable("TERM").is_none_or(|name| name != "dumb")
}

/// The height of the terminal, if standard output is one that can move its cursor.
pub(crate) fn rows() -> Option<usize> {
    if !has_cursor() {
        return None;
    }

    let size = tcgetwinsize(io::stdout()).ok()?;
    Some(usize::from(size.ws_row)).filter(|rows| *rows > 0)
}

/// The pager, unless the user has switched it off or cannot type.
pub(crate) fn pager() -> Option<Pager> {
    let command = PAGER_VARIABLES.into_iter().find_map(|name| std::env::var(name).ok());
    let is_off = command.as_ref().is_some_and(|command| ["", "cat"].contains(&command.trim()));
    if is_off || !io::stdin().is_terminal() {
        return None;
    }

    Some(Pager { command, rows: rows()?, less_options: variable("LESS") })
}

/// Detects the width of a stream, and whether it can show colours and Unicode.
pub(crate) fn screen(stream: impl AsFd + IsTerminal) -> Screen {
    let of_window = tcgetwinsize(&stream).ok().map(|size| usize::from(size.ws_col));
    let of_variable = || variable("COLUMNS")?.parse::<usize>().ok().filter(|width| *width > 0);
    let width = of_window.filter(|width| *width > 0).or_else(of_variable).unwrap_or(UNLIMITED);

    let supports_colour = stream.is_terminal()
        && anstyle_query::term_supports_color()
        && anstyle_query::clicolor() != Some(false);
    let has_colour = !anstyle_query::no_color() && (supports_colour || anstyle_query::clicolor_force());

    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(variable).unwrap_or_default();
    let has_unicode = locale.to_lowercase().replace('-', "").contains("utf8");

    Screen { width: width.clamp(WIDTH_MIN, UNLIMITED), has_colour, has_unicode, is_plain: false }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
