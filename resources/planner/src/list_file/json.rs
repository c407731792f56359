//! Reads the addresses of a list from JSON: one document, or one in each line.
//!
//! Each provider has its own field names, so the reader walks the whole document, and takes every string that is an address, a network or a
//! range. Some fields of an object describe one entry together, as in `{"start": "10.0.0.1", "end": "10.0.0.9"}` or
//! `{"ip": "10.0.0.0", "length": 8}`. These form a *record*, which `record.rs` turns into networks.

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Map, Value};

use super::record::{Collector, Field, FileError, is_dotted, is_length, no_entry};
use super::role::Role;
use crate::nets::entry;

/// Why a document is refused. Parsed JSON has no line numbers, so the line is found by searching for the text `near`.
struct Refusal<'a> {
    near: &'a str,
    why: String,
}

pub(super) fn read(text: &str, values_max: usize, collector: &mut Collector) -> Result<(), FileError> {
    let mut documents = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (mut start, mut line) = (0, 1);
    while let Some(result) = documents.next() {
        result.map_err(|error| FileError::at(error.line(), format!("is no complete JSON: {error}")))?;
        let with_blanks = &text[start..documents.byte_offset()];
        let document = with_blanks.trim_start();
        // `line` advances to the end of the document, and the collector gets the line at which it begins.
        line += line_ends(with_blanks);
        collector.line = line - line_ends(document);
        let is_row = document.len() < text.trim().len();
        read_document(document, is_row, values_max, collector)?;
        start = documents.byte_offset();
    }
    Ok(())
}

fn read_document(
    text: &str,
    is_row: bool,
    values_max: usize,
    collector: &mut Collector,
) -> Result<(), FileError> {
    let (line, before) = (collector.line, collector.count());
    // Estimate the number of values from the punctuation, before they take memory.
    if text.bytes().filter(|byte| b",[{".contains(byte)).count() > values_max {
        return Err(FileError::at(line, format!("has more than {values_max} values in one JSON document")));
    }
    let document: Value =
        serde_json::from_str(text).map_err(|error| FileError::at(line, error.to_string()))?;
    if is_error(&document) {
        return Err(FileError::at(line, "is the error message of a server, and no list".to_owned()));
    }

    if let Err(Refusal { near, why }) = read_value("", &document, is_row, collector) {
        let offset = text.find(&format!("\"{near}\"")).unwrap_or(0);
        return Err(FileError::at(line + line_ends(&text[..offset]), why));
    }

    // Each document needs an address, except the line of metadata with which Spamhaus ends its files.
    if collector.count() == before && document["type"] != "metadata" {
        return Err(FileError::at(line, "has no address".to_owned()));
    }
    Ok(())
}

/// Whether the document is the error message of a server. It must not be read as a list, because it often contains the address of the
/// client.
fn is_error(document: &Value) -> bool {
    let is_set = |value: &Value| match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(_) => *value != 0,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    };
    is_set(&document["error"])
        || (is_set(&document["errors"]) && !document["errors"].is_number())
        || document["success"] == false
        || matches!(document["status"].as_str(), Some("error" | "fail"))
}

/// Collects the entries in the value of the field `name`. `is_row` says whether the value is one of several, so that an array of two
/// addresses can be the two ends of a range.
fn read_value<'a>(
    name: &str,
    value: &'a Value,
    is_row: bool,
    collector: &mut Collector,
) -> Result<(), Refusal<'a>> {
    match value {
        Value::Object(object) => read_object(object, collector),
        Value::Array(items) => {
            if is_row || name.to_lowercase().ends_with("range") {
                let fields = items.iter().filter_map(Value::as_str).filter(|text| entry(text).is_some());
                let fields: Vec<_> = fields.map(|text| Field { role: Role::Unknown, text }).collect();
                if fields.len() == 2 && belong_together(&fields) {
                    return add_record(&fields, None, collector);
                }
            }
            let item_is_row = true;
            items.iter().try_for_each(|item| read_value(name, item, item_is_row, collector))
        }
        Value::String(text) if is_entry(name, text)? => {
            collector.add(text.trim()).map_err(|why| Refusal { near: text, why })
        }
        _ => Ok(()),
    }
}

fn read_object<'a>(object: &'a Map<String, Value>, collector: &mut Collector) -> Result<(), Refusal<'a>> {
    let (mut fields, mut length) = (Vec::new(), None);
    for (name, value) in object {
        if entry(name).is_some() {
            let why = "has an address as the name of a field; select the addresses with jq".to_owned();
            return Err(Refusal { near: name, why });
        }

        let role = Role::of(name);
        match value {
            Value::Number(number) if matches!(role, Role::Length | Role::Prefix) => {
                length = Some(number.to_string());
            }
            Value::String(text) if is_length(role, text) => length = Some(text.trim().to_owned()),
            Value::String(text) => {
                if role != Role::Note && is_entry(name, text)? {
                    fields.push(Field { role, text: text.trim() });
                }
            }
            _ if role == Role::Note => {}
            _ => {
                let before = collector.count();
                let is_row = false;
                read_value(name, value, is_row, collector)?;
                if matches!(role, Role::First | Role::Last) && collector.count() > before {
                    let why =
                        format!("has the end of a range inside the field {name}; select the ranges with jq");
                    return Err(Refusal { near: name, why });
                }
            }
        }
    }

    if belong_together(&fields) || (length.is_some() && !fields.is_empty()) {
        return add_record(&fields, length.as_deref(), collector);
    }
    fields.iter().try_for_each(|field| add_record(&[*field], None, collector))
}

/// Whether the fields of an object describe one entry together. That is assumed if one is a single address, and another has the same IP
/// version. Several networks, or one address of each IP version, are separate entries.
fn belong_together(fields: &[Field<'_>]) -> bool {
    let ipv6 = fields.iter().filter(|field| field.text.contains(':')).count();
    let ipv4 = fields.len() - ipv6;
    fields
        .iter()
        .filter_map(Field::address)
        .any(|address| if address.is_ipv4() { ipv4 > 1 } else { ipv6 > 1 })
}

fn add_record<'a>(
    fields: &[Field<'a>],
    length: Option<&str>,
    collector: &mut Collector,
) -> Result<(), Refusal<'a>> {
    let near = fields.first().map_or("", |field| field.text);
    collector.add_record(fields, length).map_err(|why| Refusal { near, why })
}

/// Whether the text in the field `name` is an address, a network or a range. It is an error if the name or the form of the text shows that
/// it was meant as one, but it is invalid.
fn is_entry<'a>(name: &str, text: &'a str) -> Result<bool, Refusal<'a>> {
    if entry(text.trim()).is_some() {
        return Ok(true);
    }

    let name = name.to_lowercase();
    let first_word = text.split([' ', ',', '-', '/']).next().unwrap_or_default();
    let is_meant = ["", "ip", "address", "addresses", "network"].contains(&name.as_str())
        || ["cidr", "cidrs", "prefix", "prefixes"].iter().any(|end| name.ends_with(end))
        || (is_dotted(text) && text.matches('.').count() == 3)
        || (entry(first_word).is_some() && Role::of(&name).begins_entry());
    if is_meant { Err(Refusal { near: text, why: no_entry(text) }) } else { Ok(false) }
}

fn line_ends(text: &str) -> usize {
    text.matches('\n').count()
}
