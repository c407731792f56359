//! When a list of addresses last changed, and how its last download went. A node sends this to the command `status`.

use serde::{Deserialize, Serialize};

use crate::message::Message;

/// The age of one list. Times are as in RFC 3339, and absent if they are not known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListAge {
    /// The name of the list.
    pub name: String,
    /// The last change of its content.
    pub changed: Option<String>,
    /// The time between two downloads, if it has a URL.
    pub every_seconds: Option<u64>,
    /// The last download that was accepted.
    pub downloaded: Option<String>,
    /// What that download has left out.
    pub left_out: Vec<String>,
    /// Why the last attempt has failed.
    pub problem: Option<String>,
    /// The same text, with its commands as separate parts.
    #[serde(skip_serializing_if = "Message::is_empty")]
    pub problem_parts: Message,
}
