//! Shows a *remedy* in `drops`, `flows` and `trace`: the commands that would allow a denied connection. The node has tested them.

use appliance_analysis::remedy::{Remedy, RemedyKind};
use appliance_resources::Message;

use super::page::{INDENT, Page};
use super::screen::Tone;

/// Adds the remedy for the described `connection`.
pub(super) fn show(page: &mut Page, connection: &str, remedy: &Remedy) {
    let start = Message::from(format!("To allow {connection}"));
    if remedy.further.is_empty() {
        let how = if remedy.kind == RemedyKind::RemoveDeny { ", this deny must go: " } else { ": " };
        return page.message(INDENT, start.then(how).ctl(&remedy.command), Tone::Plain);
    }

    page.message(INDENT, start.then(", run all of these:"), Tone::Plain);
    for command in remedy.commands() {
        page.message(2 * INDENT, Message::default().ctl(&command.command), Tone::Plain);
    }
}
