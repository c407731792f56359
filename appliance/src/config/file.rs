//! Reads the configuration file: a YAML mapping of settings. A value keeps the text as it was typed, like that of a flag.

use std::collections::BTreeMap;

use appliance_resources::text::{self, lookalike};
use appliance_resources::yaml::{self, Node, Tree, YamlError};

/// A setting in the file.
#[derive(Debug)]
pub(super) struct Entry {
    /// The text of the flag. The items of a list are joined by commas.
    pub(super) text: String,
    pub(super) line: usize,
}

/// How the text of a value is read, where YAML would give it another meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    /// A name, which can also be the word `null`.
    Name,
    /// A number in any notation of YAML.
    Count,
    Other,
}

/// Reads the settings in a file, by key. `type_of` returns the type of a key's value, and an error for an unknown key.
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

/// The text of a single value, as its flag would have it.
fn scalar(node: &Node, value_type: ValueType) -> Result<String, String> {
    match (&node.tree, value_type) {
        // YAML reads the words `null` and `~` as no value. For a name, only `~` means that.
        (Tree::Plain(text), _) if !node.is_null() || (value_type == ValueType::Name && text != "~") => {
            // Typographic quotes around a path would become a part of it.
            let first_and_last: String = text.chars().take(1).chain(text.chars().last()).collect();
            if let Some(advice) = lookalike(&first_and_last) {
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
