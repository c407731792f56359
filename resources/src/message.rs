//! A text for people, whose commands and hints are separate parts.
//!
//! A printer colours a command, keeps it in a form that can be pasted, and omits a hint that does not fit the user's command. It finds
//! them by their type and never by their words, so every sentence can be reworded.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::field_error::FieldWarning;
use crate::schema::{FieldType, Shape, object, string_enum};

/// An error, a warning or a note. `Display` gives its text without layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message(Vec<Part>);

object! {
    /// A part of a message. The texts of all parts, without anything between them, are the message.
    #[derive(Eq)]
    pub struct Part {
        /// The text.
        "text" => text: String,
        /// What the text is. Later versions can have more styles.
        "style" => style: Style,
        /// The flag that the text advises.
        "flag" => flag: Option<Flag>,
        /// The text for a command that lacks this flag.
        "withoutFlag" => without_flag: String,
        /// An object that the message concerns, such as Tier(ops).
        "object" => object: String,
        /// The path of a field in that object.
        "field" => field: String,
    }
}

string_enum! {
    /// How a terminal lays out a part.
    #[derive(Default)]
    pub enum Style {
        /// A command that the user can paste.
        Command,
        /// A text whose structure is unknown. It is not wrapped, because it can contain a command.
        Verbatim,
        /// Sentences, which are wrapped. As in Markdown, a text in backticks and an indented line stay whole.
        #[default]
        #[serde(other)]
        Prose,
    } or Default

    /// A flag that a hint advises, and that only some commands have.
    pub enum Flag {
        /// `--local`.
        Local,
        /// `--now` of `undo` and `rollback`.
        Now,
        /// `--confirm`.
        Confirm,
        /// `--from` of a rule.
        From,
        /// `--ssh-on`.
        SshOn,
        /// A flag of a later version.
        #[serde(other)]
        Other,
    }
}

impl Message {
    /// The message in a response. A text without parts is printed as it comes.
    pub fn received(parts: &Message, text: &str) -> Message {
        if parts.is_empty() { Message(vec![Part::new(text, Style::Verbatim)]) } else { parts.clone() }
    }

    /// The same for a list of texts, and the list of their parts.
    pub fn all_received(parts: &[Message], texts: &[String]) -> Vec<Message> {
        let absent = Message::default();
        let parts = parts.iter().chain(std::iter::repeat(&absent));
        parts.zip(texts).map(|(parts, text)| Message::received(parts, text)).collect()
    }

    /// Appends a text or another message.
    pub fn then(mut self, rest: impl Into<Message>) -> Message {
        self += rest;
        self
    }

    /// Appends a command of `ctl` for the user to paste. The arguments must be quoted for the shell.
    pub fn ctl(self, arguments: impl fmt::Display) -> Message {
        self.shell(format!("appliance {arguments}"))
    }

    /// Appends any other command for the user to paste.
    pub fn shell(self, command: impl Into<String>) -> Message {
        self.with(Part::new(command, Style::Command))
    }

    /// Appends a command of `ctl` in backticks, inside a sentence.
    pub fn mention(self, arguments: impl fmt::Display) -> Message {
        self.then(format!("`appliance {arguments}`"))
    }

    /// Appends the advice to use a flag. A command that lacks the flag prints `without_flag` instead, which can be empty.
    pub fn hint(self, flag: Flag, text: impl Into<String>, without_flag: impl Into<String>) -> Message {
        self.with(Part {
            flag: Some(flag),
            without_flag: without_flag.into(),
            ..Part::new(text, Style::Prose)
        })
    }

    /// Marks an object that the message concerns, so that `ctl` can name its line in a file. `field` is a path, or empty.
    pub fn about(self, object: impl fmt::Display, field: &str) -> Message {
        self.with(Part { object: object.to_string(), field: field.to_owned(), ..Part::default() })
    }

    /// The messages with a separator between them.
    pub fn join(messages: impl IntoIterator<Item = impl Into<Message>>, separator: &str) -> Message {
        let messages = messages.into_iter().map(Into::into);
        messages.reduce(|joined: Message, next| joined.then(separator).then(next)).unwrap_or_default()
    }

    /// The message for a command that lacks these flags.
    pub fn without_flags(mut self, lacking: &[Flag]) -> Message {
        for part in &mut self.0 {
            if part.flag.is_some_and(|flag| lacking.contains(&flag)) {
                *part = Part::new(&part.without_flag, part.style);
            }
        }
        self
    }

    /// The message as one line without control characters.
    pub fn printable(self) -> Message {
        self.map_texts(crate::text::printable)
    }

    /// Applies a function to the texts of each part.
    pub fn map_texts(mut self, map: impl Fn(&str) -> String) -> Message {
        for part in &mut self.0 {
            for text in [&mut part.text, &mut part.without_flag] {
                *text = map(text);
            }
        }
        self
    }

    /// The parts in their order.
    pub fn parts(&self) -> &[Part] {
        &self.0
    }

    /// Whether the message has no part.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn with(mut self, part: Part) -> Message {
        self.0.push(part);
        self
    }
}

impl Part {
    fn new(text: impl Into<String>, style: Style) -> Part {
        Part { text: text.into(), style, ..Part::default() }
    }
}

impl FieldWarning {
    /// The warning as a sentence about the object that has the field.
    pub fn in_object(&self, object: &impl fmt::Display) -> Message {
        Message::from(format!("{object}: {self}")).about(object, &self.path)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| formatter.write_str(&part.text))
    }
}

impl<T: AsRef<str>> From<T> for Message {
    fn from(text: T) -> Message {
        match text.as_ref() {
            "" => Message::default(),
            text => Message(vec![Part::new(text, Style::Prose)]),
        }
    }
}

impl From<&Message> for Message {
    fn from(message: &Message) -> Message {
        message.clone()
    }
}

impl<T: Into<Message>> std::ops::AddAssign<T> for Message {
    fn add_assign(&mut self, rest: T) {
        self.0.extend(rest.into().0);
    }
}

impl FieldType for Message {
    const SHAPE: Shape = Vec::<Part>::SHAPE;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hint_needs_its_flag() {
        let message = Message::from("no quorum").hint(Flag::Local, "; add --local", "; wait");

        assert_eq!(message.clone().without_flags(&[Flag::Now]).to_string(), "no quorum; add --local");
        assert_eq!(message.without_flags(&[Flag::Local]).to_string(), "no quorum; wait");
    }

    #[test]
    fn part_of_a_later_version_keeps_its_text() {
        let later = json!([{"text": "add --soon", "style": "Link", "flag": "Soon", "more": 1}]);

        assert_eq!(Message::deserialize(later).unwrap().to_string(), "add --soon");
    }
}
