//! The cells that the tables of `status` and `report` share: the clients of a port in the colour of its state, and the rule that decides.

use super::page::Span;
use super::screen::{Screen, Tone};
use super::table::{Cell, cell, plain};
use crate::facts::clock::Clock;
use crate::facts::port_rows::PortState;
use crate::facts::reason::{Reason, dropped};

/// A text in the colour of a state.
pub(super) fn state_cell(text: &str, state: PortState) -> Cell {
    match state {
        PortState::Open | PortState::Idle => plain(text),
        PortState::Unfiltered => cell(text, Tone::Bad),
        PortState::Closed => cell(text, Tone::Faint),
        PortState::Unknown => cell(text, Tone::Warning),
    }
}

/// The cell for a reason: its text, followed by its comment, its expiry time, and remarks on why it has no effect.
pub(super) fn reason_cell(reason: &Reason, clock: Clock) -> Cell {
    let mut cell = cell(&reason.text, if reason.is_command { Tone::Command } else { Tone::Plain });

    if let Some(comment) = &reason.comment {
        cell.push(Span::new(format!("  # {comment}"), Tone::Faint));
    }
    if let Some(end) = reason.end {
        cell.push(Span::new(format!("  ({})", clock.ending(end)), Tone::Warning));
    }
    if let Some(problem) = &reason.problem {
        cell.push(Span::new(format!("  ({problem})"), Tone::Warning));
    }
    if let Some(remark) = dropped(&reason.drops) {
        cell.push(Span::new(format!("  ({remark})"), Tone::Bad));
    }
    cell
}

/// Spreads a row over one line for each of its reasons. On a terminal, only the first line has the leading cells in `start`. In the plain
/// style each line has them, so that it is complete when a filter selects it.
pub(super) fn lines(
    screen: Screen,
    start: Vec<Cell>,
    reasons: impl IntoIterator<Item = Vec<Cell>>,
) -> Vec<Vec<Cell>> {
    let further = if screen.is_plain { start.clone() } else { vec![Cell::new(); start.len()] };
    let mut reasons = reasons.into_iter();

    let mut lines = vec![[start, reasons.next().unwrap_or_default()].concat()];
    lines.extend(reasons.map(|reason| [further.clone(), reason].concat()));
    lines
}
