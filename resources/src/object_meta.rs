//! `ObjectMeta`, the `metadata` that every object has, with the fields of Kubernetes.
//!
//! The API sets `uid`, `resourceVersion`, `generation` and `creationTimestamp` before a write.

use crate::labels::Labels;
use crate::managed_fields::ManagedFields;
use crate::schema::object;
use crate::schema::unknown_fields::UnknownFields;

/// Maximum size of an object as it is stored: compact JSON, with defaults and metadata.
pub const OBJECT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Fields that clients may send, and that are not stored.
const IGNORED: &[&str] = &["selfLink"];

object! {
    /// The name, the labels and other data that all kinds have.
    pub struct ObjectMeta {
        /// The name of the object. It is unique for its kind and namespace, and cannot be changed.
        "name" => name: String,
        /// A prefix from which the server generates a name, if the object has none.
        "generateName" => generate_name: Option<String>,
        /// The namespace, for kinds that have one.
        "namespace" => namespace: Option<String>,
        /// The unique id of the object, set by the server. A later object with the same name has another one.
        "uid" => uid: Option<String>,
        /// The revision of the last change, set by the server. An update with an old version is refused.
        "resourceVersion" => resource_version: Option<String>,
        /// How often the object has changed, except for its metadata and status. Set by the server.
        "generation" => generation: Option<i64>,
        /// The time of creation in UTC, set by the server.
        "creationTimestamp" => creation_timestamp: Option<String>,
        /// The time of the request to delete the object, while it still has finalizers. Set by the server.
        "deletionTimestamp" => deletion_timestamp: Option<String>,
        /// The grace period of the request to delete the object. It is stored, but has no effect.
        "deletionGracePeriodSeconds" => deletion_grace_period_seconds: Option<i64>,
        /// Labels with which selectors find the object.
        "labels" => labels: Labels,
        /// Data of tools. It has no effect on policy.
        "annotations" => annotations: Labels,
        /// The object is deleted only after all finalizers were removed.
        "finalizers" => finalizers: Vec<String>,
        /// The owners of the object. They are stored, but the object is not deleted with them.
        "ownerReferences" => owner_references: Vec<OwnerReference>,
        /// The fields that each program has set with server-side apply, and who has changed them since.
        "managedFields" => managed_fields: Vec<ManagedFields>,
    } and IGNORED => {
        /// Fields anywhere in the object that this version does not know. [`crate::AnyResource::to_value`] writes each to
        /// its old place.
        #[serde(skip)]
        pub unknown_fields: UnknownFields,
        /// Whether this is the [policy of a NatPolicy](crate::nat::admission). No client can set this, and it is never stored.
        #[serde(skip)]
        pub is_derived: bool,
    }

    /// An owner of an object.
    pub struct OwnerReference {
        /// The API version of the owner.
        "apiVersion" => api_version: String,
        /// The kind of the owner.
        "kind" => kind: String,
        /// The name of the owner.
        "name" => name: String,
        /// The unique id of the owner.
        "uid" => uid: String,
        /// Whether this owner controls the object.
        "controller" => controller: Option<bool>,
        /// Whether the owner stays until this object is deleted.
        "blockOwnerDeletion" => block_owner_deletion: Option<bool>,
    }
}

impl ObjectMeta {
    /// Metadata with a name only.
    pub fn named(name: impl Into<String>) -> ObjectMeta {
        ObjectMeta { name: name.into(), ..ObjectMeta::default() }
    }
}
