//! A Transaction writes many objects in one revision.

use appliance_resources::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::request::post;
use crate::{OpenEnum, path};

/// The path for the request.
pub const PATH: &str = "/apis/appliance/v1/transactions";

/// The request. The node reads each operation by itself, so that it can list all that it refuses.
#[derive(Serialize)]
pub struct TransactionRequest<'a> {
    /// The node makes all of them, or none.
    pub operations: Vec<Operation<'a>>,
}

post!(Write, path::strict(PATH), TransactionRequest<'_> => Transaction);

/// The change of one object.
#[derive(Serialize)]
pub struct Operation<'a> {
    /// `create`, `replace`, `apply` or `delete`.
    pub operation: &'a str,
    /// The object. A deletion needs only its kind and its metadata.
    pub object: &'a Value,
}

/// A transaction that the node has accepted.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transaction {
    /// Always `Transaction`.
    pub kind: String,
    /// Always `appliance/v1`.
    pub api_version: String,
    /// Only the `resourceVersion`, which is the revision of the write.
    pub metadata: ObjectMeta,
    /// The results in the order of the operations.
    pub results: Vec<OperationResult>,
}

/// The result of one operation of a Transaction.
#[derive(Serialize, Deserialize)]
pub struct OperationResult {
    /// The kind of the object.
    pub kind: String,
    /// Its namespace.
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
    /// The effect on the object.
    pub result: OpenEnum<Outcome>,
}

/// The effect of an operation.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The object is new.
    Created,
    /// The object has another content.
    Configured,
    /// The object had this content already.
    Unchanged,
    /// The object does not exist any more.
    Deleted,
    /// The object waits for its finalizers.
    Deleting,
}
