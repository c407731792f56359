//! How much a view shows of its lists.

use std::fmt::Display;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Long lists are shortened to fit a terminal.
    Short,
    /// No list is shortened, because a program may search it.
    Whole,
    /// The view of `-o wide` also has the rows that go without saying.
    Wide,
}

impl Detail {
    /// The length to show of a list that has `short` entries on a terminal.
    pub(crate) fn limit(self, short: usize) -> usize {
        if self == Detail::Short { short } else { usize::MAX }
    }

    /// The text of a value whose alternate format has all its entries.
    pub(crate) fn text(self, value: impl Display) -> String {
        if self == Detail::Short { value.to_string() } else { format!("{value:#}") }
    }

    pub(crate) fn is_wide(self) -> bool {
        self == Detail::Wide
    }
}
