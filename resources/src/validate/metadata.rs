//! Checks the name, the namespace, the labels and the annotations.

use super::{Checker, name};
use crate::{
    field_error::Cause,
    kinds::definition::KindInfo,
    meta::{
        labels::{self, Labels},
        object_meta::ObjectMeta,
    },
};

/// Maximum size of all annotations of an object, with their keys.
const ANNOTATIONS_BYTES_MAX: usize = 262_144;

pub(crate) fn check(checker: &mut Checker, kind: &KindInfo, meta: &ObjectMeta) {
    if meta.name.is_empty() {
        checker.required("metadata.name", "name must be specified");
    } else {
        checker.text("metadata.name", &meta.name, kind.name_rule);
    }
    check_namespace(checker, kind, meta.namespace.as_deref().unwrap_or_default());
    check_labels(checker, "metadata.labels", &meta.labels);
    check_annotations(checker, "metadata.annotations", &meta.annotations);
}

/// Refuses the label that the enforcer sets for objects in a namespace.
pub(crate) fn refuse_namespace_label(checker: &mut Checker, kind: &KindInfo, meta: &ObjectMeta) {
    if meta.labels.contains_key(labels::NAMESPACE) {
        let reason = match kind.is_namespaced {
            true => "this label is set from metadata.namespace".to_owned(),
            false => format!("a {} has no namespace, so this label is not allowed", kind.name),
        };
        checker.forbidden(&format!("metadata.labels[{}]", labels::NAMESPACE), reason);
    }
}

fn check_namespace(checker: &mut Checker, kind: &KindInfo, namespace: &str) {
    const PATH: &str = "metadata.namespace";
    match (kind.is_namespaced, namespace.is_empty()) {
        (true, true) => checker.required(PATH, "namespace is not specified on namespaced resource"),
        (true, false) => checker.text(PATH, namespace, name::dns_label),
        (false, true) => {}
        (false, false) => checker.forbidden(
            PATH,
            format!("namespace should not be specified for a non-namespaced resource. {} is not a namespaced resource", kind.name),
        ),
    }
}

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
