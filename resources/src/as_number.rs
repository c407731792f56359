//! The number of an autonomous system (AS), for the BGP fields of Calico's kinds. A manifest has it as a plain number, or in the dotted
//! notation, in which `"1.10"` means 1 * 65536 + 10.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use serde_json::Value;

use crate::{
    field_error::{Cause, ValueError},
    schema::{FieldType, Shape},
};

/// The number of an autonomous system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AsNumber(pub u32);

impl AsNumber {
    fn from_value(value: &Value) -> Result<AsNumber, ValueError> {
        let number = match value {
            Value::Number(number) => number.as_u64().and_then(|number| u32::try_from(number).ok()),
            Value::String(text) => AsNumber::from_text(text),
            _ => None,
        };
        let reason = "must be an AS number: 0 to 4294967295, or two numbers up to 65535 such as \"1.10\"";
        number.map(AsNumber).ok_or_else(|| ValueError::new(Cause::Invalid, reason))
    }

    fn from_text(text: &str) -> Option<u32> {
        match text.split_once('.') {
            Some((high, low)) => {
                Some((u32::from(high.parse::<u16>().ok()?) << 16) | u32::from(low.parse::<u16>().ok()?))
            }
            None => text.parse().ok(),
        }
    }
}

impl FieldType for AsNumber {
    const SHAPE: Shape = Shape::NumberOrString(|value| AsNumber::from_value(value).map(drop), "64512");
}

impl Serialize for AsNumber {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AsNumber {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AsNumber, D::Error> {
        AsNumber::from_value(&Value::deserialize(deserializer)?)
            .map_err(|error| D::Error::custom(error.reason))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_notations_are_read() {
        for (value, number) in [(json!(64_512), 64_512), (json!("64512"), 64_512), (json!("1.10"), 65_546)] {
            assert_eq!(AsNumber::from_value(&value), Ok(AsNumber(number)));
        }
        for value in [json!(-1), json!(4_294_967_296_u64), json!("1.65536"), json!("x"), json!(true)] {
            assert!(AsNumber::from_value(&value).is_err(), "{value}");
        }
    }
}
