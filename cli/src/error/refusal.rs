//! Why an object is refused. Invalid fields keep their paths, so that a message can name their lines.

use std::fmt;

use appliance_resources::FieldErrors;

use crate::error::invalid_field::{self, InvalidField};

/// The start of calicoctl's message for a missing object. Nodes use it too.
pub(crate) const NOT_FOUND: &str = "resource does not exist: ";

/// How calicoctl prints a missing inner error.
pub(crate) const NO_INNER_ERROR: &str = " with error: <nil>";

/// The cause of an error about one object. `Display` has calicoctl's wording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Fields(Vec<InvalidField>),
    /// A cause that concerns the whole object.
    Object(String),
}

impl Refusal {
    /// The message without the `<nil>` that ends some of calicoctl's.
    pub(crate) fn own_wording(&self) -> String {
        self.to_string().replace(NO_INNER_ERROR, "")
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Fields(fields) => match fields.as_slice() {
                // calicoctl names the missing object, not the field that refers to it.
                [field] if field.reason.starts_with(NOT_FOUND) => {
                    write!(formatter, "{}{NO_INNER_ERROR}", field.reason)
                }
                fields => formatter.write_str(&invalid_field::describe(fields)),
            },
            Refusal::Object(cause) => formatter.write_str(cause),
        }
    }
}

impl From<String> for Refusal {
    fn from(cause: String) -> Refusal {
        Refusal::Object(cause)
    }
}

impl From<FieldErrors> for Refusal {
    fn from(errors: FieldErrors) -> Refusal {
        Refusal::Fields(errors.0.iter().map(Into::into).collect())
    }
}
