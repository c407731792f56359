//! The reason why a node or the offline validation has refused an object, in calicoctl's wording.
//!
//! Invalid fields keep their paths, so that `origin` can find their lines in the user's file.

use appliance_resources::{FailureCause, FieldErrors, InvalidField, Message, ResourceKey};

use crate::error::invalid_field;

/// The start of calicoctl's message for an unknown field. It replaces all other messages about the manifest.
pub(crate) const UNKNOWN_FIELD: &str = "field in document is not recognized or is in the wrong location: ";

/// An error about one object.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusal {
    pub(crate) cause: FailureCause,
    pub(crate) text: Message,
    /// The node's reason without the object, if it has sent one.
    pub(crate) why: Message,
    /// Empty if the error concerns the whole object.
    pub(crate) fields: Vec<InvalidField>,
    /// Whether calicoctl ends this text with ` with error: <nil>`, which is how Go prints a missing inner error.
    pub(crate) ends_with_nil: bool,
}

impl Refusal {
    pub(crate) fn of_fields(cause: FailureCause, fields: Vec<InvalidField>) -> Refusal {
        let refusal = match fields.as_slice() {
            // calicoctl names the missing object, not the field that refers to it.
            [InvalidField { value: Some(tier), .. }] if cause == FailureCause::MissingTier => {
                Refusal::not_found(&format!("Tier({tier})"))
            }
            fields => invalid_field::describe(fields).into(),
        };
        Refusal { cause, fields, ..refusal }
    }

    pub(crate) fn not_found(object: &str) -> Refusal {
        Refusal { ends_with_nil: true, ..format!("resource does not exist: {object}").into() }
    }

    /// The object does not have the expected `resourceVersion`. `details` continues the sentence.
    pub(crate) fn conflict(target: &ResourceKey, details: &str) -> Refusal {
        Refusal { cause: FailureCause::StaleVersion, ..format!("update conflict: {target}{details}").into() }
    }

    /// The error for a field that the kind does not have. Like calicoctl, it shows only the last part of the path.
    pub(crate) fn unknown_field(path: &str) -> Refusal {
        let name = path.rsplit('.').next().unwrap_or(path);
        Refusal { cause: FailureCause::UnknownField, ..format!("{UNKNOWN_FIELD}{name}").into() }
    }

    /// The text exactly as calicoctl prints it.
    pub(crate) fn calicoctl_wording(self) -> Message {
        if self.ends_with_nil { self.text.then(" with error: <nil>") } else { self.text }
    }
}

impl From<Message> for Refusal {
    fn from(text: Message) -> Refusal {
        Refusal { text, ..Refusal::default() }
    }
}

impl From<String> for Refusal {
    fn from(text: String) -> Refusal {
        Message::from(text).into()
    }
}

impl From<FieldErrors> for Refusal {
    fn from(errors: FieldErrors) -> Refusal {
        Refusal::of_fields(FailureCause::Other, errors.0.iter().map(invalid_field::offline).collect())
    }
}
