//! Writes floats, such as the `order` of a policy, as JSON numbers. As in Kubernetes, a whole number has no decimal point: `10`, not
//! `10.0`.

use serde::{Serialize as _, Serializer};
use serde_json::Value;

/// 2^53. Above this number, an `f64` cannot represent every integer.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Serializes an optional float, for `#[serde(serialize_with)]`.
pub(crate) fn serialize<S: Serializer>(number: &Option<f64>, serializer: S) -> Result<S::Ok, S::Error> {
    number.map(to_value).serialize(serializer)
}

/// The number as JSON.
pub(crate) fn to_value(number: f64) -> Value {
    // The value is a whole number in the range of i64, so the cast is exact.
    if number.fract() == 0.0 && number.abs() < EXACT_MAX {
        Value::from(number as i64)
    } else {
        Value::from(number)
    }
}
