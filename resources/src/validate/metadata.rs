//! Validates labels and annotations by the rules of Kubernetes: the syntax of keys and label values, and the size of the annotations.

use crate::field_error::Cause;
use crate::labels::Labels;
use crate::validate::{Checker, name};

/// Maximum size of all annotations of an object, with their keys.
pub const ANNOTATIONS_BYTES_MAX: usize = 262_144;

/// Checks the labels of an object, or those that a profile gives to endpoints.
pub(crate) fn check_labels(checker: &mut Checker, path: &str, labels: &Labels) {
    for (key, value) in labels {
        let at = format!("{path}[{key}]");
        checker.text(&at, key, name::label_key);
        checker.text(&at, value, name::label_value);
    }
}

/// Checks the annotations of an object or a rule. Keys may have any case, and values any content.
pub(crate) fn check_annotations(checker: &mut Checker, path: &str, annotations: &Labels) {
    for key in annotations.keys() {
        let at = format!("{path}[{key}]");
        checker.text(&at, key, |key| name::label_key(&key.to_lowercase()));
    }
    let bytes: usize = annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > ANNOTATIONS_BYTES_MAX {
        let reason = format!(
            "must have at most {ANNOTATIONS_BYTES_MAX} bytes, has {bytes}; shorten them, or use kubectl apply with --server-side"
        );
        checker.add_error(path, None, Cause::TooLong, reason);
    }
}
