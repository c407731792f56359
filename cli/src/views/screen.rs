//! The style of an output: the width, colours and symbols of a terminal, or the plain style of a pipe.

use anstyle::{AnsiColor, Style};
use serde::Serialize;

use crate::facts::detail::Detail;

/// The width of a screen that does not tell its size. No line is wrapped there.
pub(crate) const UNLIMITED: usize = usize::MAX / 2;

/// The style of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Screen {
    pub(crate) width: usize,
    pub(crate) has_colour: bool,
    pub(crate) has_unicode: bool,
    /// Whether a program may filter the lines or keep them. Then no list is shortened, each row is one line, and times are absolute.
    pub(crate) is_plain: bool,
}

/// What a piece of text means. Its colour only repeats what the words say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) enum Tone {
    #[default]
    Plain,
    Strong,
    Faint,
    Good,
    Warning,
    Bad,
    /// A command or a rule. It stays on one line if possible, so that it can be copied.
    Command,
}

/// The symbol before a state or a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Protected,
    Done,
    Attention,
    Bad,
}

impl Screen {
    /// The style of a pipe.
    pub(crate) const PLAIN: Screen =
        Screen { width: UNLIMITED, has_colour: false, has_unicode: false, is_plain: true };

    /// How much a view shows on this screen. `is_wide` stands for `-o wide`.
    pub(crate) fn detail(&self, is_wide: bool) -> Detail {
        match (is_wide, self.is_plain) {
            (true, _) => Detail::Wide,
            (false, true) => Detail::Whole,
            (false, false) => Detail::Short,
        }
    }

    pub(crate) fn paint(&self, text: &str, tone: Tone) -> String {
        let style = if self.has_colour { tone.style() } else { Style::new() };
        format!("{style}{text}{style:#}")
    }

    pub(crate) fn symbol(&self, mark: Mark) -> &'static str {
        match (mark, self.has_unicode) {
            (Mark::Protected, true) => "●",
            (Mark::Done, true) => "✓",
            (Mark::Bad, true) => "✗",
            (Mark::Protected | Mark::Done, false) => "*",
            (Mark::Bad, false) => "x",
            (Mark::Attention, _) => "!",
        }
    }
}

impl Tone {
    /// Yellow and white are hard to read on a light background, and blue on a dark one, so none of them is used.
    fn style(self) -> Style {
        match self {
            Tone::Plain => Style::new(),
            Tone::Strong => Style::new().bold(),
            Tone::Faint => Style::new().dimmed(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Warning => AnsiColor::Magenta.on_default(),
            Tone::Bad => AnsiColor::Red.on_default(),
            Tone::Command => AnsiColor::Cyan.on_default(),
        }
    }
}

impl Mark {
    pub(crate) fn tone(self) -> Tone {
        match self {
            Mark::Protected | Mark::Done => Tone::Good,
            Mark::Attention => Tone::Warning,
            Mark::Bad => Tone::Bad,
        }
    }
}
