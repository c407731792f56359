//! Validates the metadata of an object where the rules depend on its kind: the form of the name, and whether it needs a namespace.

use super::definition::KindInfo;
use crate::labels;
use crate::object_meta::ObjectMeta;
use crate::validate::metadata::{check_annotations, check_labels};
use crate::validate::{Checker, name};

/// Checks the name, the namespace, the labels and the annotations.
pub(crate) fn check(checker: &mut Checker, kind: &KindInfo, meta: &ObjectMeta) {
    if meta.name.is_empty() {
        checker.required("metadata.name", "name must be specified");
    } else if !meta.is_derived {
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
