//! Decodes a request body, JSON or YAML, into one JSON value.
//!
//! It also reports keys that an object contains twice, which `serde_json` ignores.

use std::fmt;

use appliance_registry::error::ApiError;
use appliance_registry::write::incoming::Decoded;
use appliance_resources::yaml::{self, YamlError};
use appliance_resources::{Status, text};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Media types of a resource.
const RESOURCE_TYPES: &str = "application/json, application/yaml";

/// The media type of a `Content-Type` header without its parameters. The default is JSON.
pub(crate) fn media_type(header: Option<&str>) -> &str {
    let bare = header.unwrap_or("").split(';').next().unwrap_or("").trim();
    if bare.is_empty() { "application/json" } else { bare }
}

/// Reads a resource or an options object.
pub(crate) fn body(content_type: Option<&str>, bytes: &[u8]) -> Result<Decoded, ApiError> {
    match media_type(content_type) {
        "application/json" => json(bytes),
        "application/yaml" | "application/x-yaml" | "text/yaml" => yaml(bytes),
        _ => Err(Status::unsupported_media_type(RESOURCE_TYPES).into()),
    }
}

/// Reads one JSON document.
pub(crate) fn json(bytes: &[u8]) -> Result<Decoded, ApiError> {
    let mut findings = Findings::default();
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let seed = Tracked { path: &Path::Root, findings: &mut findings };
    let value = seed
        .deserialize(&mut deserializer)
        .and_then(|value| deserializer.end().map(|()| value))
        .map_err(malformed)?;
    Ok(Decoded { value, duplicates: findings.duplicates })
}

/// Reads one YAML document. Duplicate keys, unknown tags and aliases that multiply are refused.
pub(crate) fn yaml(bytes: &[u8]) -> Result<Decoded, ApiError> {
    let text = text::decode(bytes).map_err(|error| malformed(YamlError::from(error)))?;
    let value = yaml::to_value(&text).map_err(malformed)?;
    Ok(Decoded { value, duplicates: Vec::new() })
}

fn malformed(error: impl fmt::Display) -> ApiError {
    Status::bad_request(format!("couldn't read the body: {error}")).into()
}

/// Upper limit for reported duplicates.
const DUPLICATES_MAX: usize = 16;

/// Upper limit for the values in a body. A value needs two bytes in the body, and about a hundred in memory. The largest
/// transaction of network sets has half as many.
const VALUES_MAX: usize = 2_000_000;

#[derive(Default)]
struct Findings {
    duplicates: Vec<String>,
    /// The number of values so far.
    values: usize,
}

/// The path to the current value, for messages. It is a linked list on the parser's stack.
enum Path<'p> {
    Root,
    Field { parent: &'p Path<'p>, name: &'p str },
    Item { parent: &'p Path<'p>, index: usize },
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Path::Root => Ok(()),
            Path::Field { parent: Path::Root, name } => f.write_str(name),
            Path::Field { parent, name } => write!(f, "{parent}.{name}"),
            Path::Item { parent, index } => write!(f, "{parent}[{index}]"),
        }
    }
}

/// Builds a value and notes repeated keys. The last one counts, as in Go.
struct Tracked<'a> {
    path: &'a Path<'a>,
    findings: &'a mut Findings,
}

impl<'de> DeserializeSeed<'de> for Tracked<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.findings.values += 1;
        if self.findings.values > VALUES_MAX {
            return Err(D::Error::custom(format!("more than {VALUES_MAX} values; send fewer objects")));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Tracked<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        loop {
            let path = Path::Item { parent: self.path, index: list.len() };
            match items.next_element_seed(Tracked { path: &path, findings: self.findings })? {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            let path = Path::Field { parent: self.path, name: &name };
            let value = fields.next_value_seed(Tracked { path: &path, findings: self.findings })?;
            if map.contains_key(&name) && self.findings.duplicates.len() < DUPLICATES_MAX {
                self.findings.duplicates.push(format!("duplicate field \"{path}\""));
            }
            map.insert(name, value);
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_media_type_is_json() {
        for content_type in [None, Some(""), Some("application/json; charset=utf-8")] {
            let decoded = body(content_type, br#"{"a": [1, -2, 1.5, null, true, "x"]}"#).unwrap();
            assert_eq!(decoded.value, json!({"a": [1, -2, 1.5, null, true, "x"]}));
            assert!(decoded.duplicates.is_empty());
        }
    }

    #[test]
    fn yaml_is_supported() {
        let decoded = body(Some("application/yaml"), b"kind: Tier\nspec:\n  order: 10\n").unwrap();
        assert_eq!(decoded.value, json!({"kind": "Tier", "spec": {"order": 10}}));
        let decoded = body(Some("application/yaml"), b"{name: y, on: true}").unwrap();
        assert_eq!(decoded.value, json!({"name": "y", "on": true}));
    }

    #[test]
    fn duplicates_are_reported_with_their_path() {
        let decoded = json(br#"{"spec":{"a":1,"a":2,"r":[{"x":{"b":1,"b":1}}]},"spec2":1}"#).unwrap();
        assert_eq!(decoded.duplicates, [r#"duplicate field "spec.a""#, r#"duplicate field "spec.r[0].x.b""#]);
        assert_eq!(decoded.value["spec"]["a"], 2);
    }

    #[test]
    fn malformed_bodies_are_refused() {
        for (content_type, bytes) in [
            ("application/json", &b""[..]),
            ("application/json", b"{"),
            ("application/json", b"{} {}"),
            ("application/json", b"\xff"),
            ("application/yaml", b"\xff"),
            ("application/yaml", b"a: [1"),
            ("application/yaml", b"a: 1\na: 2"),
        ] {
            assert!(
                matches!(body(Some(content_type), bytes), Err(error) if error.status().code == 400),
                "{bytes:?}"
            );
        }
        for content_type in ["application/vnd.kubernetes.protobuf", "text/plain", "application/cbor"] {
            assert_eq!(
                body(Some(content_type), b"{}"),
                Err(Status::unsupported_media_type(RESOURCE_TYPES).into())
            );
        }
    }

    #[test]
    fn yaml_tag_is_refused_with_the_advice_to_use_quotes() {
        let refused = yaml(b"source:\n  selector: !has(untrusted)\n").unwrap_err().to_string();
        assert!(
            refused.contains("line 2: selector: ") && refused.ends_with("in quotes: \"!has(untrusted)\""),
            "{refused}"
        );
    }

    #[test]
    fn yaml_errors_name_the_mistake() {
        for (text, expected) in [
            ("a: 1\n---\nb: 2\n", "couldn't read the body: line 3: expected a single document"),
            ("a: 1\na: 2\n", "couldn't read the body: line 2: duplicate key a"),
            ("# nothing\n", "couldn't read the body: line 1: the document is empty"),
        ] {
            let refused = body(Some("application/yaml"), text.as_bytes()).unwrap_err();
            assert_eq!(refused.to_string(), expected);
        }
    }

    #[test]
    fn number_of_values_is_limited() {
        let list = |count: usize| format!("[{}0]", "0,".repeat(count - 1));
        assert!(json(list(VALUES_MAX - 1).as_bytes()).is_ok());
        let refused = json(list(VALUES_MAX).as_bytes()).unwrap_err().to_string();
        assert!(refused.starts_with("couldn't read the body: more than 2000000 values"), "{refused}");
    }

    #[test]
    fn nesting_depth_is_limited() {
        let deep = "[".repeat(100_000);
        assert!(matches!(json(deep.as_bytes()), Err(error) if error.status().code == 400));
        assert!(matches!(yaml(deep.as_bytes()), Err(error) if error.status().code == 400));
    }
}
