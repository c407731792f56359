//! Labels, and the names of the labels that have a meaning for policy.

use std::collections::BTreeMap;

/// Labels or annotations, sorted by key.
pub type Labels = BTreeMap<String, String>;

/// The namespace of a workload endpoint or a network set. The API sets it.
pub const NAMESPACE: &str = "projectcalico.org/namespace";
/// The orchestrator of a workload endpoint. The API sets it.
pub const ORCHESTRATOR: &str = "projectcalico.org/orchestrator";
/// The service account of a workload endpoint. The label is not stored, but selectors can match it.
pub const SERVICE_ACCOUNT: &str = "projectcalico.org/serviceaccount";
/// The tier of a policy, equal to `spec.tier`. The API sets it.
pub const TIER: &str = "projectcalico.org/tier";
/// The prefix that distinguishes the labels of a namespace from an object's own. A `namespaceSelector` is matched with this prefix.
pub const NAMESPACE_PREFIX: &str = "pcns.";
/// The name of an object's namespace. Selectors see this label on every object in a namespace.
pub const NAMESPACE_NAME: &str = "pcns.projectcalico.org/name";
/// The prefix that distinguishes the labels of a service account from a workload's own.
pub const SERVICE_ACCOUNT_PREFIX: &str = "pcsa.";
