//! Errors in the fields of an object.
//!
//! Decoding and validation collect all errors, so that an operator can correct them together. The texts are those of
//! Kubernetes, for example `spec.node: Required value: …`. `ctl` replaces some of them by the texts of calicoctl.

use std::fmt;

use serde_json::Value;

use crate::text::lookalike;

/// The type of an error, with the names of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The value is invalid.
    Invalid,
    /// The field is required.
    Required,
    /// The value exists already.
    Duplicate,
    /// The value is not in the list of allowed values.
    NotSupported,
    /// The field or value is not allowed here.
    Forbidden,
    /// The value is too long, or has too many items.
    TooLong,
    /// The value has the wrong JSON type.
    TypeInvalid,
}

impl Cause {
    /// The name in `status.details.causes[].reason`.
    pub fn as_str(self) -> &'static str {
        match self {
            Cause::Invalid => "FieldValueInvalid",
            Cause::Required => "FieldValueRequired",
            Cause::Duplicate => "FieldValueDuplicate",
            Cause::NotSupported => "FieldValueNotSupported",
            Cause::Forbidden => "FieldValueForbidden",
            Cause::TooLong => "FieldValueTooLong",
            Cause::TypeInvalid => "FieldValueTypeInvalid",
        }
    }
}

/// An error in a value, without its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ValueError {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

impl ValueError {
    pub(crate) fn new(cause: Cause, reason: impl Into<String>) -> ValueError {
        ValueError { cause, reason: reason.into() }
    }
}

/// An error in a field.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldError {
    /// The JSON path, for example `spec.ingress[0].protocol`.
    pub path: String,
    /// The value of the field, if there is one and it helps.
    pub value: Option<Value>,
    /// What is wrong, and what is allowed.
    pub reason: String,
    /// The type of the error.
    pub cause: Cause,
}

impl FieldError {
    /// The text of Kubernetes without the path, for example `Invalid value: "a": must …`.
    pub fn message(&self) -> String {
        let value =
            self.shown_value().map(|value| format!(": {}", shorten(value.to_string()))).unwrap_or_default();
        let reason = if self.reason.is_empty() { String::new() } else { format!(": {}", self.reason) };
        format!("{}{value}{reason}", self.title())
    }

    /// The value and the reason as separate texts, for the wording of calicoctl. A value that must be shortened is put into the reason.
    pub(crate) fn value_and_reason(&self) -> (Option<String>, String) {
        match self.shown_value() {
            Some(value) if value.to_string().len() > SHOWN_VALUE_MAX => {
                (None, format!("{}: {}", shorten(value.to_string()), self.reason))
            }
            None if self.reason.is_empty() => (None, self.title().to_owned()),
            value => (value.map(FieldError::value_text), self.reason.clone()),
        }
    }

    /// A value as calicoctl shows it: a string as it is, and another type as JSON.
    pub fn value_text(value: &Value) -> String {
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    }

    fn shown_value(&self) -> Option<&Value> {
        match self.cause {
            Cause::Invalid | Cause::TypeInvalid | Cause::Duplicate | Cause::NotSupported => {
                self.value.as_ref()
            }
            Cause::Required | Cause::Forbidden | Cause::TooLong => None,
        }
    }

    fn title(&self) -> &'static str {
        match self.cause {
            Cause::Invalid | Cause::TypeInvalid => "Invalid value",
            Cause::Required => "Required value",
            Cause::Duplicate => "Duplicate value",
            Cause::NotSupported => "Unsupported value",
            Cause::Forbidden => "Forbidden",
            Cause::TooLong => "Too long",
        }
    }
}

/// For example `spec.node: Required value: node must be specified`.
impl fmt::Display for FieldError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            return formatter.write_str(&self.message());
        }
        write!(formatter, "{}: {}", self.path, self.message())
    }
}

/// A field that is valid, but probably not what its author meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldWarning {
    /// The JSON path, for example `spec.ingress[0]`.
    pub path: String,
    /// The rest of a sentence that begins with the path.
    pub text: String,
}

impl FieldWarning {
    /// A warning about the field with this path.
    pub fn new(path: impl Into<String>, text: impl Into<String>) -> FieldWarning {
        FieldWarning { path: path.into(), text: text.into() }
    }
}

impl fmt::Display for FieldWarning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.path, self.text)
    }
}

/// Maximum number of warnings of one check about one object.
pub(crate) const WARNINGS_MAX: usize = 32;

/// Maximum number of errors in one answer. A client could send a million wrong values.
pub(crate) const ERRORS_MAX: usize = 100;

/// All errors of an object, in the order of its fields, up to a limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FieldErrors(pub Vec<FieldError>);

impl FieldErrors {
    /// Whether there is no error.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an error. After [`ERRORS_MAX`] errors, a last one says that there are more.
    pub(crate) fn add(&mut self, path: impl Into<String>, value: Option<Value>, error: ValueError) {
        if self.is_full() {
            return;
        }
        let (value, error) = match self.0.len() {
            ERRORS_MAX => (None, ValueError::new(error.cause, "there are more errors, which are not shown")),
            _ => (value, error),
        };

        // The cause may be a character that only looks like ASCII, such as a typographic quote.
        let advice = match &value {
            Some(Value::String(text)) if !error.reason.is_empty() => lookalike(text),
            _ => None,
        };
        let reason = advice.map(|advice| format!("{}; {advice}", error.reason)).unwrap_or(error.reason);
        self.0.push(FieldError { path: path.into(), value, reason, cause: error.cause });
    }

    /// Whether errors were left out.
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() > ERRORS_MAX
    }

    /// `Ok` if there is no error.
    pub(crate) fn into_result(self) -> Result<(), FieldErrors> {
        if self.0.is_empty() { Ok(()) } else { Err(self) }
    }
}

/// The text of Kubernetes: a single error, or a list in brackets.
impl fmt::Display for FieldErrors {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_slice() {
            [error] => error.fmt(formatter),
            errors => {
                let all: Vec<String> = errors.iter().map(FieldError::to_string).collect();
                write!(formatter, "[{}]", all.join(", "))
            }
        }
    }
}

impl std::error::Error for FieldErrors {}

/// A list of quoted values, for messages.
pub(crate) fn quoted_list<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    words.into_iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(", ")
}

/// Maximum length of a value in a message.
const SHOWN_VALUE_MAX: usize = 256;

fn shorten(text: String) -> String {
    if text.len() <= SHOWN_VALUE_MAX {
        return text;
    }
    let cut: String = text.chars().take(SHOWN_VALUE_MAX).collect();
    format!("{cut}...")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error(path: &str, value: Option<Value>, cause: Cause, reason: &str) -> FieldError {
        FieldError { path: path.to_owned(), value, reason: reason.to_owned(), cause }
    }

    #[test]
    fn errors_have_the_text_of_kubernetes() {
        let required = error("spec.node", None, Cause::Required, "node must be specified");
        assert_eq!(required.to_string(), "spec.node: Required value: node must be specified");
        let invalid = error("spec.nets[1]", Some(json!("foo")), Cause::Invalid, "not a CIDR");
        assert_eq!(invalid.to_string(), "spec.nets[1]: Invalid value: \"foo\": not a CIDR");
        let both = FieldErrors(vec![required, invalid]);
        assert_eq!(
            both.to_string(),
            "[spec.node: Required value: node must be specified, spec.nets[1]: Invalid value: \"foo\": not a CIDR]"
        );
    }

    #[test]
    fn number_of_errors_is_limited() {
        let mut errors = FieldErrors::default();
        for index in 0..1_000 {
            errors.add(
                format!("spec.nets[{index}]"),
                Some(json!(1)),
                ValueError::new(Cause::Invalid, "not a CIDR"),
            );
        }
        assert_eq!(errors.0.len(), ERRORS_MAX + 1);
        assert_eq!(
            errors.0[ERRORS_MAX].to_string(),
            "spec.nets[100]: Invalid value: there are more errors, which are not shown"
        );
    }

    #[test]
    fn long_values_are_shortened() {
        let error = error("spec.selector", Some(json!("é".repeat(1_000))), Cause::Invalid, "too odd");
        assert!(error.message().len() < 2 * SHOWN_VALUE_MAX + 100);
    }
}
