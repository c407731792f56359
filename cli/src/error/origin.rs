//! Remembers where each object of a manifest is written, and adds that file, line and field to the errors and warnings about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::manifest::{Source, object_name};
use appliance_resources::yaml::Node;
use appliance_resources::{FailureCause, InvalidField, Message, ResourceKey};

use crate::error::invalid_field::shows_path;
use crate::error::refusal::Refusal;

const VERSION_PATH: &str = "metadata.resourceVersion";

/// An object in a file.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) source: Source,
    pub(crate) target: ResourceKey,
    /// The object with the lines of its fields.
    pub(crate) node: Arc<Node>,
}

impl Origin {
    /// One line for each cause: `FILE:LINE (document N): OBJECT: CAUSE`. The lines after the first are indented.
    pub(crate) fn lines(&self, refusal: &Refusal) -> Message {
        if refusal.fields.is_empty() {
            return match self.stale_version(refusal) {
                Some(explanation) => Message::from(explanation),
                None => Message::from(self.place("")).then(": ").then(&refusal.text),
            };
        }

        let line = |field: &InvalidField| {
            let mut text = Refusal::of_fields(refusal.cause, vec![field.clone()]).text;
            if refusal.cause == FailureCause::MissingTier || !shows_path(field) {
                text += format!(" at {}", field.path);
            }
            Message::from(self.place(&field.path)).then(": ").then(text)
        };
        Message::join(refusal.fields.iter().map(line), "\n  ")
    }

    /// The positions of `lines` without their causes. They are printed after a message of calicoctl, which scripts match.
    pub(crate) fn places(&self, refusal: &Refusal) -> String {
        if refusal.fields.is_empty() {
            return self.stale_version(refusal).unwrap_or_else(|| self.place(""));
        }

        let line = |field: &InvalidField| match field.path.as_str() {
            "" => self.place(""),
            path => format!("{}: {path}", self.place(path)),
        };
        Vec::from_iter(refusal.fields.iter().map(line)).join("\n  ")
    }

    /// A warning with the position of the field at `path`.
    pub(crate) fn warning(&self, text: Message, path: &str) -> Message {
        text.then(format!(" ({})", self.file_and_line(path)))
    }

    pub(crate) fn file_and_line(&self, path: &str) -> String {
        format!("{}:{}", self.source.file, self.node.line_of(path))
    }

    /// Explains a conflict, if the object has a `resourceVersion`.
    fn stale_version(&self, refusal: &Refusal) -> Option<String> {
        if refusal.cause != FailureCause::StaleVersion {
            return None;
        }

        let version =
            self.node.member("metadata")?.member("resourceVersion").filter(|version| !version.is_null())?;
        let version = version.text().filter(|version| !version.is_empty())?;
        let text = format!(
            "{VERSION_PATH} {version:?} is stale: the object has changed since it was exported, or the file is from another \
             cluster; remove this line, or export the object again"
        );
        Some(format!("{}: {text}", self.place(VERSION_PATH)))
    }

    /// The file, the line and the object of the field at `path`. An empty path stands for the whole object.
    fn place(&self, path: &str) -> String {
        let source = Source { line: self.node.line_of(path), ..self.source.clone() };
        format!("{source}: {}", object_name(&self.target))
    }
}

/// The objects of a command's files, by their names in messages.
#[derive(Debug, Default)]
pub(crate) struct Origins(BTreeMap<String, Origin>);

impl Origins {
    /// Adds an object. Returns the earlier one with the same name.
    pub(crate) fn insert(&mut self, origin: Origin) -> Option<Origin> {
        self.0.insert(origin.target.to_string(), origin)
    }

    /// Appends a file and a line to a warning of a node. The position is that of the first object in the warning that comes from a file.
    pub(crate) fn locate(&self, warning: Message) -> Message {
        match warning.parts().iter().find_map(|part| Some((self.0.get(&part.object)?, part.field.clone()))) {
            Some((origin, field)) => origin.warning(warning, &field),
            None => warning,
        }
    }
}
