//! Parts of the responses to Transactions, Impacts and Severs.

use serde::{Deserialize, Serialize};

use crate::OpenEnum;

/// The result of one operation of a Transaction.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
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

/// The denied connections of all nodes. `N` has those of one node.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Connections<N> {
    /// The number of nodes with a complete answer.
    pub answered: usize,
    /// The nodes with denied connections, first those with a session of the caller.
    pub nodes: Vec<N>,
    /// The nodes without a complete answer.
    pub unknown: Vec<UnknownNode>,
}

/// A node without a complete answer.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnknownNode {
    /// Its name.
    pub node: String,
    /// Why connections can be missing.
    pub reason: String,
}
