//! Shows the sections of `import` on a terminal: its preview, and the steps that switch the other firewall off.

use appliance_importer::ShellLine;

use super::page::{INDENT, Page, Span};
use super::screen::{Screen, Tone};
use crate::facts::import::{ImportSection, Item};

pub(crate) fn render(screen: Screen, sections: &[ImportSection]) -> Page {
    let mut page = Page::new(screen);
    for section in sections {
        match section {
            ImportSection::Gap => page.separate(),
            ImportSection::Sentence(sentence) => page.message(0, sentence, Tone::Plain),
            ImportSection::List(_, items) if items.is_empty() => {}
            ImportSection::List(heading, items) => {
                page.message(0, heading, Tone::Strong);
                items.iter().for_each(|item| add_item(&mut page, item));
                page.separate();
            }
        }
    }
    page
}

/// Adds one item. A shell line with a comment is never wrapped, because the rest of the comment would run as a command when it is pasted.
fn add_item(page: &mut Page, item: &Item) {
    let line = match item {
        Item::Sentence(sentence) => return page.message(INDENT, sentence, Tone::Plain),
        Item::Shell(line) => line,
    };

    let text = line.text().to_string();
    match line {
        ShellLine::Command(_) => page.paragraph(INDENT, &[Span::new(text, Tone::Command)]),
        ShellLine::Commented(..) => page.verbatim(INDENT, &Span::new(text, Tone::Command)),
        ShellLine::Comment(_) => page.verbatim(INDENT, &Span::new(text, Tone::Faint)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: ShellLine, expected: &str) {
        let sections = [ImportSection::List("Steps:", vec![Item::Shell(line)])];
        let shown = render(Screen { width: 40, ..Screen::PLAIN }, &sections).finish();

        assert_eq!(shown, format!("Steps:\n  {expected}\n\n"));
    }

    #[test]
    fn comment_after_a_command_is_not_wrapped_into_a_second_command() {
        let command = "systemctl disable nftables";
        let comment = "Do not stop it, which would delete the tables of all programs.";

        check(ShellLine::Commented(command.into(), comment.into()), &format!("{command}  # {comment}"));
        check(ShellLine::Comment(comment.into()), &format!("# {comment}"));
    }

    #[test]
    fn command_is_continued_for_a_shell_whatever_its_comment_has() {
        for comment in ["'a  # b'", "shop."] {
            let command = ShellLine::Command(format!("allow 80/tcp --from 10.0.0.0/8 --comment {comment}"));

            check(command, &format!("  allow 80/tcp --from 10.0.0.0/8 \\\n      --comment {comment}"));
        }
    }
}
