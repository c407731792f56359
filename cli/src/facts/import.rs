//! The sections in which `import` describes its result and the next steps. `views::import` prints them.

use appliance_importer::ShellLine;
use appliance_resources::Message;
use serde_json::{Value, json};

pub(crate) enum ImportSection {
    /// An empty line after the output of the change.
    Gap,
    Sentence(Message),
    /// A heading with the items below it. Without items, it is not printed.
    List(&'static str, Vec<Item>),
}

pub(crate) enum Item {
    Sentence(Message),
    /// A step, or a rule in the form of a command.
    Shell(ShellLine),
}

impl ImportSection {
    /// The section for `--json`. It is null if nothing is printed.
    pub(crate) fn data(&self) -> Value {
        let text = |item: &Item| match item {
            Item::Sentence(sentence) => sentence.to_string(),
            Item::Shell(line) => line.text().to_string(),
        };

        match self {
            ImportSection::Sentence(sentence) => json!({"text": sentence.to_string(), "items": []}),
            ImportSection::List(heading, items) if !items.is_empty() => {
                json!({"text": heading, "items": Vec::from_iter(items.iter().map(text))})
            }
            ImportSection::Gap | ImportSection::List(..) => Value::Null,
        }
    }
}
