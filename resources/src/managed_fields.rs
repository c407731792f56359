//! An entry of `metadata.managedFields`, in which Kubernetes records which program owns which fields of an object.
//! [`crate::server_side_apply`] calculates the entries.

use crate::schema::field_path::FieldTree;
use crate::schema::object;

object! {
    /// The fields that a program has set.
    pub struct ManagedFields {
        /// The name of the program.
        "manager" => manager: String,
        /// Apply, or Update for all other writes.
        "operation" => operation: String,
        /// The API version in which the program has written.
        "apiVersion" => api_version: String,
        /// The time of the last change.
        "time" => time: String,
        /// The format of the fields. There is only FieldsV1.
        "fieldsType" => fields_type: String,
        /// The fields as a tree. The names begin with "f:", and the items of sets with "v:".
        "fieldsV1" => fields: FieldTree,
    }
}
