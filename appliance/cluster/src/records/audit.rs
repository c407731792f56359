//! The audit trail of administrative actions, such as the revocation of a token.
//!
//! Each action overwrites the single record [`AUDIT`], if possible in the transaction of the action itself. The store keeps the history of
//! that record, with the author of each revision, and this history is the trail.

use appliance_storage::{Author, Compare, Key, Op};
use serde::{Deserialize, Serialize};

use crate::records::AUDIT;
use crate::records::record_store::{self, RecordStore, RecordStoreError, TxnResult};

/// The latest administrative action.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AuditRecord {
    /// What the author did, for example `revoked token 0123456789`. It contains no secret.
    pub action: String,
    /// A random value, so that a repeated action is recorded too: the store makes no revision for an unchanged value.
    #[serde(default)]
    id: String,
}

/// The write that records an action.
pub fn entry(action: impl Into<String>) -> Result<Op, RecordStoreError> {
    let id = uuid::Uuid::new_v4().simple().to_string();
    record_store::put(Key::from(AUDIT), &AuditRecord { action: action.into(), id })
}

impl RecordStore {
    /// A [transaction](RecordStore::txn) that also records its action.
    pub async fn audited(
        &self,
        author: &Author,
        action: &str,
        compare: Vec<Compare>,
        mut then: Vec<Op>,
    ) -> Result<TxnResult, RecordStoreError> {
        then.push(entry(action)?);
        let result = self.txn(Author { request: None, ..author.clone() }, compare, then).await?;
        if result != TxnResult::Conflict {
            tracing::info!("{} ({}) {action}", author.name, author.source);
        }
        Ok(result)
    }

    /// Records an action in a transaction of its own, because the action has taken effect already or must work without a quorum. If the
    /// write fails, the action is only logged.
    pub async fn audit(&self, author: &Author, action: &str) {
        if let Err(error) = self.audited(author, action, Vec::new(), Vec::new()).await {
            tracing::warn!(
                "{} ({}) {action}; the history may lack this: {error}",
                author.name,
                author.source
            );
        }
    }
}
