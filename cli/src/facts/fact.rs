//! A *fact* is one line with a title in `status` or in the preview of `protect`, such as `Blocked: nothing`.

use appliance_resources::Message;

/// A text, and what it is about.
#[derive(PartialEq)]
pub(crate) struct Fact {
    pub(crate) title: &'static str,
    pub(crate) text: Message,
    pub(crate) severity: Severity,
}

/// How much attention a fact needs. Its colour follows from this.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Severity {
    Information,
    Warning,
    Problem,
}

impl Fact {
    pub(crate) fn new(title: &'static str, text: impl Into<Message>) -> Fact {
        Fact { title, text: text.into(), severity: Severity::Information }
    }

    pub(crate) fn warning(title: &'static str, text: impl Into<Message>) -> Fact {
        Fact { severity: Severity::Warning, ..Fact::new(title, text) }
    }

    pub(crate) fn problem(text: impl Into<Message>) -> Fact {
        Fact { severity: Severity::Problem, ..Fact::new("Problem", text) }
    }
}
