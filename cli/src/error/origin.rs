//! Where an object is written in a file. Adds the file, the line and the field to errors and warnings about the object.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::Message;
use appliance_resources::ResourceKey;
use appliance_resources::manifest::Source;
use appliance_resources::yaml::Node;

use crate::error::invalid_field::InvalidField;
use crate::error::refusal::Refusal;

/// The start of calicoctl's message for a `resourceVersion` that is not the stored one.
pub(crate) const UPDATE_CONFLICT: &str = "update conflict: ";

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
    pub(crate) fn lines(&self, refusal: &Refusal) -> String {
        let with_path = |field: &InvalidField| {
            let cause = Refusal::Fields(vec![field.clone()]).own_wording();
            match cause.to_lowercase().contains(&field.path.to_lowercase()) {
                true => self.line(&field.path, &cause),
                false => self.line(&field.path, &format!("{cause} at {}", field.path)),
            }
        };
        match refusal {
            Refusal::Fields(fields) => fields.iter().map(with_path).collect::<Vec<_>>().join("\n  "),
            Refusal::Object(cause) => {
                self.stale_version(cause).unwrap_or_else(|| self.line("", &refusal.own_wording()))
            }
        }
    }

    /// The same lines without the causes. They follow a message of calicoctl, which scripts match.
    pub(crate) fn places(&self, refusal: &Refusal) -> String {
        match refusal {
            Refusal::Fields(fields) => fields
                .iter()
                .map(|field| self.line(&field.path, &field.path))
                .collect::<Vec<_>>()
                .join("\n  "),
            Refusal::Object(cause) => self.stale_version(cause).unwrap_or_else(|| self.line("", "")),
        }
    }

    /// A warning with the position of the field at `path`.
    pub(crate) fn warning(&self, text: &str, path: &str) -> String {
        format!("{text} ({})", self.file_and_line(path))
    }

    pub(crate) fn file_and_line(&self, path: &str) -> String {
        format!("{}:{}", self.source.file, self.node.line_of(path))
    }

    /// Explains a conflict, if the object has a `resourceVersion`.
    fn stale_version(&self, cause: &str) -> Option<String> {
        let version =
            self.node.member("metadata")?.member("resourceVersion").filter(|version| !version.is_null())?;
        let version = version.text().filter(|version| !version.is_empty() && is_conflict(cause))?;
        let text = format!(
            "{VERSION_PATH} {version:?} is stale: the object has changed since it was exported, or the file is from another \
             cluster; remove this line, or export the object again"
        );
        Some(self.line(VERSION_PATH, &text))
    }

    fn line(&self, path: &str, text: &str) -> String {
        let place = Source { line: self.node.line_of(path), ..self.source.clone() };
        let name =
            if self.target.name.is_empty() { self.target.kind.to_string() } else { self.target.to_string() };
        if text.is_empty() { format!("{place}: {name}") } else { format!("{place}: {name}: {text}") }
    }
}

/// Whether the cause is a `resourceVersion` that differs, in the wording of calicoctl or of a transaction.
fn is_conflict(cause: &str) -> bool {
    cause.starts_with(UPDATE_CONFLICT)
        || ["the object has been modified", "ResourceVersion"].iter().any(|text| cause.contains(text))
}

/// The objects of a command's files, by their names in messages.
#[derive(Debug, Default)]
pub(crate) struct Origins(BTreeMap<String, Origin>);

impl Origins {
    /// Adds an object. Returns the earlier one with the same name.
    pub(crate) fn insert(&mut self, origin: Origin) -> Option<Origin> {
        self.0.insert(origin.target.to_string(), origin)
    }

    /// Adds the position to a warning of a node: that of the first object in the text that is in a file, and of the first of
    /// its fields that the text names.
    pub(crate) fn locate(&self, warning: Message) -> Message {
        let text = warning.to_string();
        let mut words = text.split([' ', ':', ',']);
        let Some(origin) = words.find_map(|word| self.0.get(word)) else { return warning };
        let spec = origin.node.member("spec");
        let path =
            words.take_while(|word| !word.ends_with(')')).find_map(|word| match word.starts_with("spec.") {
                true => Some(word.to_owned()),
                false => spec?.member(word).map(|_| format!("spec.{word}")),
            });
        warning.then(origin.warning("", &path.unwrap_or_default()))
    }
}
