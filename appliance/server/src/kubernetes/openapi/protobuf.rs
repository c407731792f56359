//! Writes an OpenAPI document of version 2 in protobuf, for `kubectl` before version 1.27.
//!
//! The messages and their field numbers are those of `OpenAPIv2.proto` in `google/gnostic`. Only the fields that `kubectl` reads are
//! written.

use serde_json::Value;

/// The wire type of texts and messages.
const LENGTH_DELIMITED: u32 = 2;

/// A protobuf message.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        self.number(u64::from(field << 3 | LENGTH_DELIMITED));
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    /// Writes a varint: seven bits in each byte, the lowest first. The highest bit is set if more follow.
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    /// Writes a string field. Does nothing if the value is not a string.
    fn text(&mut self, field: u32, value: &Value) {
        if let Some(text) = value.as_str() {
            self.bytes(field, text.as_bytes());
        }
    }

    fn texts(&mut self, field: u32, values: &Value) {
        values.as_array().into_iter().flatten().for_each(|value| self.text(field, value));
    }

    fn message(&mut self, field: u32, write: impl FnOnce(&mut Message)) {
        let mut message = Message::default();
        write(&mut message);
        self.bytes(field, &message.0);
    }

    /// Writes each member of an object as a message with its name and its value.
    fn named(&mut self, field: u32, object: &Value, write: impl Fn(&mut Message, &Value)) {
        for (name, value) in object.as_object().into_iter().flatten() {
            self.message(field, |named| {
                named.bytes(1, name.as_bytes());
                named.message(2, |message| write(message, value));
            });
        }
    }

    /// Writes all members whose names begin with `x-`. Their values are JSON.
    fn extensions(&mut self, field: u32, object: &Value) {
        for (name, value) in
            object.as_object().into_iter().flatten().filter(|(name, _)| name.starts_with("x-"))
        {
            self.message(field, |named| {
                named.bytes(1, name.as_bytes());
                named.message(2, |any| any.bytes(2, value.to_string().as_bytes()));
            });
        }
    }
}

/// The document in protobuf.
pub(crate) fn encode(document: &Value) -> Vec<u8> {
    let mut out = Message::default();
    out.text(1, &document["swagger"]);
    out.message(2, |info| {
        info.text(1, &document["info"]["title"]);
        info.text(2, &document["info"]["version"]);
    });
    out.message(8, |paths| paths.named(2, &document["paths"], path));
    out.message(9, |definitions| definitions.named(1, &document["definitions"], schema));
    out.0
}

fn path(message: &mut Message, path: &Value) {
    for (field, method) in [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (8, "patch")] {
        if let Some(found) = path.get(method) {
            message.message(field, |message| operation(message, found));
        }
    }
}

fn operation(message: &mut Message, operation: &Value) {
    message.text(5, &operation["operationId"]);
    message.texts(7, &operation["consumes"]);
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    for parameter in parameters.filter(|parameter| parameter["in"] == "query") {
        // The nested messages are `ParametersItem`, `Parameter`, `NonBodyParameter` and `QueryParameterSubSchema`.
        message.message(8, |item| {
            item.message(1, |item| item.message(2, |item| item.message(3, |item| query(item, parameter))));
        });
    }
    message.message(9, |responses| {
        responses.named(1, &operation["responses"], |value, response| {
            value.message(1, |message| message.text(1, &response["description"]));
        });
    });
    message.extensions(13, operation);
}

fn query(message: &mut Message, parameter: &Value) {
    for (field, name) in [(2, "in"), (3, "description"), (4, "name"), (6, "type")] {
        message.text(field, &parameter[name]);
    }
}

fn schema(message: &mut Message, definition: &Value) {
    message.text(1, &definition["$ref"]);
    message.text(2, &definition["format"]);
    message.text(4, &definition["description"]);
    message.texts(19, &definition["required"]);
    if let Some(values) = definition.get("additionalProperties") {
        message.message(21, |item| item.message(1, |message| schema(message, values)));
    }
    if let Some(data_type) = definition.get("type") {
        message.message(22, |item| item.text(1, data_type));
    }
    if let Some(items) = definition.get("items") {
        message.message(23, |item| item.message(1, |message| schema(message, items)));
    }
    if let Some(properties) = definition.get("properties") {
        message.message(25, |message| message.named(1, properties, schema));
    }
    message.extensions(31, definition);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn long_messages_have_their_length_in_several_bytes() {
        let mut message = Message::default();
        message.bytes(31, &[7; 300]);
        assert_eq!(message.0[..4], [0xfa, 0x01, 0xac, 0x02], "field 31 with 300 bytes");
    }

    #[test]
    fn definition_is_a_named_schema() {
        let document = json!({"definitions": {"a": {"type": "string"}}});
        // No title and no paths; then the name and a schema with a type, which is a message with one value.
        let expected = b"\x12\x00\x42\x00\x4a\x12\x0a\x10\x0a\x01a\x12\x0b\xb2\x01\x08\x0a\x06string";
        assert_eq!(encode(&document), expected);
    }
}
