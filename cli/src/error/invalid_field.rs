//! Messages about invalid fields, in calicoctl's wording: `error with field NAME = 'VALUE' (REASON)`.
//!
//! The errors come from a node or from the offline validation. NAME is the JSON path of the field, except for the few fields that scripts
//! look for by calicoctl's Go name. Inside a list, the message also has the path, because "Port" alone does not say which rule is wrong.

use appliance_resources::{FieldError, InvalidField, Message};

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

/// The reason that is shown for a duplicate value, for which Kubernetes gives none.
const REPEATED: &str = "value already present";

/// Converts an error of the offline validation to the form that a node sends.
pub(crate) fn offline(error: &FieldError) -> InvalidField {
    let value = error.value.as_ref().filter(|value| !value.is_null()).map(FieldError::value_text);
    InvalidField {
        path: error.path.clone(),
        value,
        reason: Message::from(&error.reason),
        ..InvalidField::default()
    }
}

/// The message about all invalid fields of one object.
pub(crate) fn describe(fields: &[InvalidField]) -> Message {
    match fields {
        [] => "unknown validation error".into(),
        [field] => Message::from(format!("{PREFIX}field ")).then(describe_one(field)),
        fields => {
            let lines = Message::join(fields.iter().map(describe_one), "\n-  ");
            Message::from(format!("{PREFIX}the following fields:\n-  ")).then(lines).then("\n")
        }
    }
}

/// Whether the message about this field has its path, and not only calicoctl's name for it.
pub(super) fn shows_path(field: &InvalidField) -> bool {
    let (name, location) = name(field);
    name.eq_ignore_ascii_case(&field.path) || !location.is_empty()
}

fn describe_one(field: &InvalidField) -> Message {
    let (name, location) = name(field);
    let value = field.value.as_ref().map(|value| format!(" = '{value}'")).unwrap_or_default();
    let reason = if field.reason.is_empty() { REPEATED.into() } else { field.reason.clone() };

    Message::from(format!("{name}{value} (")).then(reason).then(format!("){location}"))
}

/// The name of the field, and a suffix such as ` at spec.ingress[0].source.ports`. The suffix is empty unless the name is ambiguous.
fn name(field: &InvalidField) -> (String, String) {
    if let Some(name) = field.path.strip_prefix("metadata.").filter(|name| !name.contains(['.', '['])) {
        return (format!("Metadata.{}", capitalised(name)), String::new());
    }
    // calicoctl reports a missing node as an error of the whole spec.
    if field.path == "spec.node" && field.value.is_none() {
        return ("spec".to_string(), String::new());
    }
    let last = field.path.rsplit('.').next().unwrap_or_default();
    let bare = last.split('[').next().unwrap_or_default();
    match GO_NAMES.iter().find(|(json, _)| *json == bare) {
        Some((_, go)) if field.path == format!("spec.{bare}") => (go.to_string(), String::new()),
        Some((_, go)) => (go.to_string(), format!(" at {}", field.path)),
        None => (field.path.clone(), String::new()),
    }
}

fn capitalised(word: &str) -> String {
    let mut characters = word.chars();
    characters.next().map(|first| first.to_uppercase().chain(characters).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, value: Option<&str>, reason: &str, expected: &str) {
        let value = value.map(str::to_owned);
        let field =
            InvalidField { path: path.to_owned(), value, reason: reason.into(), ..InvalidField::default() };
        assert_eq!(describe(&[field]).to_string(), expected);
    }

    #[test]
    fn known_fields_have_calicoctl_names() {
        check(
            "spec.interfaceName",
            Some("wibblywobblyeth0"),
            "too long",
            "error with field InterfaceName = 'wibblywobblyeth0' (too long)",
        );
        check(
            "spec.ingress[0].icmp.type",
            Some("256"),
            "must be 0 to 255",
            "error with field Type = '256' (must be 0 to 255) at spec.ingress[0].icmp.type",
        );
        check(
            "spec.ingress[0].source.ports[1]",
            Some("0"),
            "port range invalid, port number must be between 1 and 65535",
            "error with field Port = '0' (port range invalid, port number must be between 1 and 65535) at \
             spec.ingress[0].source.ports[1]",
        );
        check("metadata.name", Some("-"), "bad", "error with field Metadata.Name = '-' (bad)");
        check(
            "spec.ingress[0].action",
            Some("allow"),
            "supported values: \"Allow\", \"Deny\", \"Log\", \"Pass\"",
            "error with field spec.ingress[0].action = 'allow' (supported values: \"Allow\", \"Deny\", \"Log\", \"Pass\")",
        );
        check("spec.node", None, "node must be specified", "error with field spec (node must be specified)");
        check(
            "spec",
            None,
            "at least one of interfaceName or expectedIPs must be specified",
            "error with field spec (at least one of interfaceName or expectedIPs must be specified)",
        );
    }

    #[test]
    fn several_fields_have_one_line_each() {
        let field = |path: &str| InvalidField {
            path: path.to_string(),
            reason: "r".into(),
            ..InvalidField::default()
        };
        let expected = "error with the following fields:\n-  spec.a (r)\n-  spec.b (r)\n";
        assert_eq!(describe(&[field("spec.a"), field("spec.b")]).to_string(), expected);
        assert_eq!(describe(&[]).to_string(), "unknown validation error");
    }
}
