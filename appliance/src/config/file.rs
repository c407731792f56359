//! Reads the configuration file: a YAML mapping of settings. A value keeps the text as it was typed, like that of a flag.

use std::collections::BTreeMap;

use appliance_resources::text::{self, lookalike};
use appliance_resources::yaml::{self, Node, Tree, YamlError};
use serde_json::Value;

/// A setting in the file.
#[derive(Debug)]
pub(super) struct Entry {
    /// The text of the flag. The items of a list are joined by commas.
    pub(super) text: String,
    pub(super) line: usize,
}

/// What the value of a setting is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    /// A name, which can also be the word `null`.
    Name,
    /// A number in any notation of YAML.
    Count,
    Other,
}

/// Reads the settings. `type_of` refuses unknown keys.
pub(super) fn read(
    bytes: &[u8],
    type_of: impl Fn(&str) -> Result<ValueType, String>,
) -> Result<BTreeMap<String, Entry>, YamlError> {
    let members = match yaml::document(&text::decode(bytes)?)? {
        None => Vec::new(),
        Some(Node { tree: Tree::Map(members), .. }) => members,
        Some(Node { line, .. }) => {
            return Err(YamlError {
                line,
                message: "not a YAML mapping of settings, such as \"log-level: info\"".to_owned(),
                is_duplicate_key: false,
            });
        }
    };
    let entry = |(key, node): (String, Node)| {
        let line = node.line;
        let text = type_of(&key)
            .and_then(|value_type| text_of(&node, value_type).map_err(|why| format!("key \"{key}\" {why}")));
        Ok((key, Entry { text: text.map_err(|message| YamlError::new(line, message))?, line }))
    };
    members.into_iter().map(entry).collect()
}

fn text_of(node: &Node, value_type: ValueType) -> Result<String, String> {
    match &node.tree {
        Tree::List(items) => {
            let items: Result<Vec<String>, String> =
                items.iter().map(|item| scalar(item, value_type)).collect();
            Ok(items?.join(","))
        }
        _ => scalar(node, value_type),
    }
}

fn scalar(node: &Node, value_type: ValueType) -> Result<String, String> {
    match (&node.tree, value_type) {
        (Tree::Plain(text), _) if !node.is_null() || (value_type == ValueType::Name && text != "~") => {
            // Typographic quotes around a path would become a part of it.
            if let Some(advice) =
                lookalike(&text.chars().take(1).chain(text.chars().last()).collect::<String>())
            {
                return Err(format!("is invalid: {advice}"));
            }
            let number = yaml::number(text).filter(|_| value_type == ValueType::Count);
            Ok(number.map_or_else(|| text.clone(), |number| number.to_string()))
        }
        (Tree::String(text), _) => Ok(text.clone()),
        (Tree::Bool(_) | Tree::Number(_), _) => Ok(node.to_value().to_string()),
        _ => Err("must be a text, a number, true or false, or a list of these".to_owned()),
    }
}

/// The name that earlier versions have made of this text, if it differs: they read `007` as the number 7.0, and `no` as false. A
/// data directory can belong to a node with such a name.
pub(crate) fn misread_name(typed: &str) -> Option<String> {
    let lower = typed.to_ascii_lowercase();
    let (prefix, digits) = lower.split_at_checked(2).unwrap_or_default();
    let integer = |digits: &str, radix| {
        let is_plain = digits.split('_').all(|part| !part.is_empty() && !part.starts_with('+'));
        u64::from_str_radix(&digits.replace('_', ""), radix).ok().filter(|_| is_plain).map(Value::from)
    };
    let value = match (lower.as_str(), prefix) {
        ("y" | "yes" | "on" | "true", _) => Some(true.into()),
        ("n" | "no" | "off" | "false", _) => Some(false.into()),
        (_, "0x") => integer(digits, 16),
        (_, "0o") => integer(digits, 8),
        (_, "0b") => integer(digits, 2),
        _ => integer(&lower, 10).filter(|_| !lower.starts_with('0') || lower == "0"),
    };
    let float = || lower.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from);
    value.or_else(float).map(|value| value.to_string()).filter(|misread| misread != typed)
}

#[test]
fn names_are_misread_as_by_the_reader_of_earlier_versions() {
    let mut texts = vec![String::new()];
    for _ in 0..4 {
        texts.extend(
            texts
                .clone()
                .iter()
                .flat_map(|text| "018xXobeE._-".chars().map(move |next| format!("{text}{next}"))),
        );
        texts.sort();
        texts.dedup();
    }
    texts.extend(
        "y N No oFF TRUE yes inf nan null 1e400 1e21 18446744073709551616 10.0.0.1"
            .split(' ')
            .map(str::to_owned),
    );
    // No node name begins with another character.
    for typed in texts.iter().filter(|text| text.starts_with(|first: char| first.is_ascii_alphanumeric())) {
        let old = serde_saphyr::from_str::<Value>(typed)
            .ok()
            .filter(|value| value.is_boolean() || value.is_number());
        assert_eq!(
            misread_name(typed),
            old.map(|value| value.to_string()).filter(|old| old != typed),
            "{typed}"
        );
    }
}
