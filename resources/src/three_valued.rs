//! Three-valued logic for conditions whose result can be unknown. A value is an `Option<bool>`, in which `None` means unknown.

use std::ops::Not;

/// Whether all values are true. `None` if that depends on an unknown one.
pub fn all(values: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(true);
    for value in values {
        match value {
            Some(false) => return value,
            Some(true) => {}
            None => result = None,
        }
    }
    result
}

/// Whether at least one value is true. `None` if that depends on an unknown one.
pub fn any(values: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    all(values.into_iter().map(|value| value.map(Not::not))).map(Not::not)
}
