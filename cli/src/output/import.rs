//! Prints the sections of `import` for a pipe or for standard error, with one line for each item.

use appliance_resources::Message;
use appliance_resources::text::printable;

use crate::facts::import::{ImportSection, Item};

pub(crate) fn render(sections: &[ImportSection]) -> Message {
    let mut text = Message::default();
    for section in sections {
        match section {
            ImportSection::Gap => {}
            ImportSection::Sentence(sentence) => text += sentence,
            ImportSection::List(_, items) if items.is_empty() => continue,
            ImportSection::List(heading, items) => {
                text += format!("{heading}\n");
                items.iter().for_each(|item| text += line(item));
            }
        }
        text += "\n";
    }
    text
}

/// One indented line. An item can quote the other firewall, so control characters are replaced: they could begin another line.
fn line(item: &Item) -> Message {
    let text = match item {
        Item::Sentence(sentence) => sentence.clone(),
        Item::Shell(line) => line.text(),
    };

    Message::from("  ").either(printable(&text.to_string()), printable(&text.for_people())).then("\n")
}
