//! The audit trail of administrative actions.
//!
//! Each action overwrites the record [`AUDIT`], if possible in its own transaction. So the history of that record is the trail,
//! with the author of each revision.

use appliance_storage::{Author, Compare, Key, Op};
use serde::{Deserialize, Serialize};

use crate::records::AUDIT;
use crate::records::record_store::{self, RecordStore, RecordStoreError, TxnResult};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AuditRecord {
    /// What the author did, for example `revoked token 0123456789`. It contains no secret.
    pub action: String,
    /// Random, because the store makes no revision for an unchanged value.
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

    /// Records an action that has taken effect, or that must work without a quorum. After a failure, only the log has it.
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
