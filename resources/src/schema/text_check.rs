//! Checks JSON text against the fields of a kind, without building a [`Value`] of the whole object.
//!
//! This is the fast path for stored objects (`AnyResource::from_stored`). It only says yes or no, and the full check reports the errors.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::Value;

use super::{Fields, Shape, is_correct};

/// Whether [`super::check`] would find and change nothing. Some unusual spellings of correct objects give false, too.
pub(crate) fn is_correct_text(text: &str, fields: Fields) -> bool {
    let mut json = serde_json::Deserializer::from_str(text);
    Expected(&Shape::Object(fields)).deserialize(&mut json).is_ok()
}

/// Reads a value, and fails if it does not have this shape.
struct Expected<'a>(&'a Shape);

impl<'de> DeserializeSeed<'de> for Expected<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        match self.0 {
            Shape::Object(_) => json.deserialize_map(self),
            Shape::List(_) => json.deserialize_seq(self),
            Shape::String => json.deserialize_str(self),
            shape => {
                let value = Value::deserialize(json)?;
                ensure(!value.is_null() && is_correct(&value, shape))
            }
        }
    }
}

impl<'de> Visitor<'de> for Expected<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the value of a field")
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Shape::List(shape) = self.0 else { return ensure(false) };
        while items.next_element_seed(Expected(shape))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let Shape::Object(fields) = self.0 else { return ensure(false) };
        let mut names: Vec<&str> = Vec::new();
        while let Some(name) = object.next_key()? {
            let Some(shape) = fields.shape(name).filter(|_| !names.contains(&name)) else {
                return ensure(false);
            };
            object.next_value_seed(Expected(shape))?;
            names.push(name);
        }
        ensure(fields.known().all(|field| !field.is_required || names.contains(&field.name)))
    }
}

/// The message is not used: the caller decodes the object again, and finds all errors with their paths.
fn ensure<E: Error>(is_correct: bool) -> Result<(), E> {
    if is_correct { Ok(()) } else { Err(E::custom("incorrect")) }
}
