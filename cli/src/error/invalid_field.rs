//! Messages about invalid fields, in calicoctl's wording: `error with field NAME = 'VALUE' (REASON)`.
//!
//! They come from a node (the causes of a `Status`) or from the offline validation. NAME is calicoctl's Go name for the
//! few fields that scripts look for, otherwise the JSON path. A Go name inside a list is followed by the path, because
//! "Port" alone does not say which rule is wrong.

use appliance_resources::FieldError;
use serde_json::Value;

/// One field, its value, and why the value is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InvalidField {
    pub(crate) path: String,
    pub(crate) value: Option<String>,
    pub(crate) reason: String,
}

/// The last part of a JSON path, and the Go name that calicoctl's messages use for it.
const GO_NAMES: [(&str, &str); 6] = [
    ("interfaceName", "InterfaceName"),
    ("selector", "Selector"),
    ("peerIP", "PeerIP"),
    ("type", "Type"),
    ("port", "Port"),
    ("ports", "Port"),
];

/// The start of all these messages.
const PREFIX: &str = "error with ";

/// Kubernetes gives no reason for a duplicate value.
const REPEATED: &str = "value already present";

impl InvalidField {
    /// Reads an entry of `details.causes` in a `Status`, with a message such as `Invalid value: "x": too long`.
    pub(crate) fn from_cause(field: &str, message: &str) -> InvalidField {
        let (value, reason) = split_message(message);
        InvalidField { path: field.to_string(), value, reason: reason.to_string() }
    }

    fn describe(&self) -> String {
        let (name, location) = self.name();
        match &self.value {
            Some(value) => format!("{name} = '{value}' ({}){location}", self.reason),
            None => format!("{name} ({}){location}", self.reason),
        }
    }

    /// The name of the field, and its path if the name alone is ambiguous.
    fn name(&self) -> (String, String) {
        if let Some(field) = self.path.strip_prefix("metadata.").filter(|field| !field.contains(['.', '['])) {
            return (format!("Metadata.{}", capitalised(field)), String::new());
        }
        // calicoctl reports a missing node as an error of the whole spec.
        if self.path == "spec.node" && self.value.is_none() {
            return ("spec".to_string(), String::new());
        }
        let last = self.path.rsplit('.').next().unwrap_or_default();
        let bare = last.split('[').next().unwrap_or_default();
        match GO_NAMES.iter().find(|(json, _)| *json == bare) {
            Some((_, go)) if self.path == format!("spec.{bare}") => (go.to_string(), String::new()),
            Some((_, go)) => (go.to_string(), format!(" at {}", self.path)),
            None => (self.path.clone(), String::new()),
        }
    }
}

impl From<&FieldError> for InvalidField {
    fn from(error: &FieldError) -> InvalidField {
        let value = error.value.as_ref().filter(|value| !value.is_null()).map(value_text);
        let reason = if error.reason.is_empty() { REPEATED } else { &error.reason };
        InvalidField { path: error.path.clone(), value, reason: reason.to_owned() }
    }
}

/// The message about all invalid fields of one object.
pub(crate) fn describe(fields: &[InvalidField]) -> String {
    match fields {
        [] => "unknown validation error".to_string(),
        [field] => format!("{PREFIX}field {}", field.describe()),
        fields => {
            let lines = fields.iter().map(|field| format!("-  {}\n", field.describe()));
            std::iter::once(format!("{PREFIX}the following fields:\n")).chain(lines).collect()
        }
    }
}

/// Splits `Invalid value: "a": must …` into the value and the reason. If the message has another form, all of it
/// is the reason.
fn split_message(message: &str) -> (Option<String>, &str) {
    const WITH_VALUE: [&str; 3] = ["Invalid value: ", "Unsupported value: ", "Duplicate value: "];
    let Some(rest) = WITH_VALUE.iter().find_map(|prefix| message.strip_prefix(prefix)) else {
        let without_value = ["Required value: ", "Forbidden: ", "Too long: "];
        let reason = without_value.iter().find_map(|prefix| message.strip_prefix(prefix));
        return (None, reason.unwrap_or(message));
    };
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
    match values.next() {
        Some(Ok(value)) => {
            let reason = rest[values.byte_offset()..].trim_start_matches(": ");
            (Some(value_text(&value)), if reason.is_empty() { REPEATED } else { reason })
        }
        _ => (None, rest),
    }
}

/// The text of a value in a message: strings as they are, other types as JSON.
fn value_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_string)
}

fn capitalised(word: &str) -> String {
    let mut characters = word.chars();
    characters.next().map(|first| first.to_uppercase().chain(characters).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(field: &str, message: &str, expected: &str) {
        let field = InvalidField::from_cause(field, message);
        assert_eq!(describe(&[field]), expected);
    }

    #[test]
    fn known_fields_have_calicoctl_names() {
        check(
            "spec.interfaceName",
            "Invalid value: \"wibblywobblyeth0\": too long",
            "error with field InterfaceName = 'wibblywobblyeth0' (too long)",
        );
        check(
            "spec.ingress[0].icmp.type",
            "Invalid value: 256: must be 0 to 255",
            "error with field Type = '256' (must be 0 to 255) at spec.ingress[0].icmp.type",
        );
        check(
            "spec.ingress[0].source.ports[1]",
            "Invalid value: 0: port range invalid, port number must be between 1 and 65535",
            "error with field Port = '0' (port range invalid, port number must be between 1 and 65535) at \
             spec.ingress[0].source.ports[1]",
        );
        check("metadata.name", "Invalid value: \"-\": bad", "error with field Metadata.Name = '-' (bad)");
        check(
            "spec.ingress[0].action",
            "Unsupported value: \"allow\": supported values: \"Allow\", \"Deny\", \"Log\", \"Pass\"",
            "error with field spec.ingress[0].action = 'allow' (supported values: \"Allow\", \"Deny\", \"Log\", \"Pass\")",
        );
        check(
            "spec.node",
            "Required value: node must be specified",
            "error with field spec (node must be specified)",
        );
        check(
            "spec",
            "Required value: at least one of interfaceName or expectedIPs must be specified",
            "error with field spec (at least one of interfaceName or expectedIPs must be specified)",
        );
    }

    #[test]
    fn several_fields_have_one_line_each() {
        let field =
            |path: &str| InvalidField { path: path.to_string(), value: None, reason: "r".to_string() };
        let expected = "error with the following fields:\n-  spec.a (r)\n-  spec.b (r)\n";
        assert_eq!(describe(&[field("spec.a"), field("spec.b")]), expected);
        assert_eq!(describe(&[]), "unknown validation error");
    }
}
