//! Turns what a terminal has received into text that a test can compare.

/// The escape sequences around an update of the countdown, and the one that erases the line of the progress.
pub(super) const SAVE_CURSOR: &str = "\x1b7";
const RESTORE_CURSOR: &str = "\x1b8";
const ERASE_LINE: &str = "\r\x1b[2K";

/// The lines that stay on the screen, without the updates of a countdown and the progress.
pub(crate) fn text(raw: &str) -> String {
    let mut parts = raw.split(SAVE_CURSOR);
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.filter_map(|part| Some(part.split_once(RESTORE_CURSOR)?.1)));

    let lines = text.split("\r\n").map(|line| line.rsplit(ERASE_LINE).next().unwrap_or_default().trim_end());
    Vec::from_iter(lines).join("\n")
}
