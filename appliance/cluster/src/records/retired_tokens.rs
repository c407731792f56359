//! Join tokens that have expired or were revoked.
//!
//! A disk image can be much older than its token. The cluster keeps the records of such tokens, so that it can tell one of its own
//! devices from a stranger, and report it. They have a prefix of their own, which no command lists and no older version reads.

use std::cmp::Reverse;

use appliance_storage::{Key, Op};

use crate::records::record_store::{self, RecordStore, RecordStoreError, Versioned};
use crate::records::{RETIRED_TOKENS, TokenRecord, token_key};

/// Upper limit for the retired tokens. Those with the shortest lifetime are deleted first, because images do not have them.
const RETIRED_MAX: usize = 256;

/// The writes that retire an expired token.
pub(crate) fn retire(token: &TokenRecord) -> Result<[Op; 2], RecordStoreError> {
    Ok([Op::Delete { key: token_key(&token.id) }, record_store::put(key(&token.id), token)?])
}

/// The writes that revoke a token.
pub fn revoke(token: &TokenRecord) -> Result<[Op; 2], RecordStoreError> {
    retire(&TokenRecord { revoked: true, ..token.clone() })
}

/// The record of a token, whether it is retired or not.
pub(crate) fn find(
    records: &RecordStore,
    id: &str,
) -> Result<Option<Versioned<TokenRecord>>, RecordStoreError> {
    match records.get_local(&token_key(id))? {
        None => records.get_local(&key(id)),
        found => Ok(found),
    }
}

/// The deletions of the records that exceed the limit.
pub(crate) fn surplus(records: &RecordStore) -> Result<Vec<Op>, RecordStoreError> {
    if records.reader().count(&Key::from(RETIRED_TOKENS), RETIRED_MAX + 1) <= RETIRED_MAX {
        return Ok(Vec::new());
    }

    let mut retired = records.list_local::<TokenRecord>(RETIRED_TOKENS)?;
    retired.sort_by_key(|Versioned { value, .. }| Reverse((value.expires - value.created, value.expires)));

    Ok(retired.into_iter().skip(RETIRED_MAX).map(|token| Op::Delete { key: token.key }).collect())
}

fn key(id: &str) -> Key {
    Key::from(format!("{RETIRED_TOKENS}{id}"))
}
