//! Keeps the records of *retired* join tokens, which are those that have expired or were revoked.
//!
//! A device can boot from a disk image long after the token in the image has expired. With the record, the cluster can tell such a device
//! from a stranger, and report it. The records have a key prefix of their own, which no command lists and no older version reads.

use std::cmp::Reverse;

use appliance_resources::compact::CompactSort;
use appliance_storage::{Key, Op};

use crate::records::record_store::{self, RecordStore, RecordStoreError, Versioned};
use crate::records::{RETIRED_TOKENS, TOKENS, TokenRecord, token_key};

/// Upper limit for the retired tokens. Those with the shortest lifetime are deleted first, because disk images have long-lived tokens.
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
pub fn find(records: &RecordStore, id: &str) -> Result<Option<Versioned<TokenRecord>>, RecordStoreError> {
    match records.get_local(&token_key(id))? {
        None => records.get_local(&key(id)),
        found => Ok(found),
    }
}

/// The tokens with which a host can still join, if necessary after an approval.
pub(crate) fn unrevoked(records: &RecordStore) -> Result<Vec<Versioned<TokenRecord>>, RecordStoreError> {
    let mut tokens = records.list_local::<TokenRecord>(TOKENS)?;
    tokens.extend(records.list_local(RETIRED_TOKENS)?);

    tokens.retain(|token| !token.value.revoked);
    Ok(tokens)
}

/// The deletions of the retired tokens for any CA but the one with the fingerprint `current`. A host with such a token then raises no
/// alarm.
pub(crate) fn of_other_authorities(
    records: &RecordStore,
    current: &str,
) -> Result<Vec<Op>, RecordStoreError> {
    let retired = records.list_local::<TokenRecord>(RETIRED_TOKENS)?.into_iter();

    Ok(retired.filter(|token| token.value.ca != current).map(|token| Op::Delete { key: token.key }).collect())
}

/// The deletions of the records that exceed the limit.
pub(crate) fn surplus(records: &RecordStore) -> Result<Vec<Op>, RecordStoreError> {
    if records.reader().count(&Key::from(RETIRED_TOKENS), RETIRED_MAX + 1) <= RETIRED_MAX {
        return Ok(Vec::new());
    }

    let mut retired = records.list_local::<TokenRecord>(RETIRED_TOKENS)?;
    retired.compact_sort_by_key(|Versioned { value, .. }| {
        Reverse((value.expires - value.created, value.expires))
    });

    Ok(retired.into_iter().skip(RETIRED_MAX).map(|token| Op::Delete { key: token.key }).collect())
}

fn key(id: &str) -> Key {
    Key::from(format!("{RETIRED_TOKENS}{id}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use time::Duration;

    use super::*;
    use crate::members::rotation;
    use crate::members::theft::Theft;
    use crate::records::{self, CaRecord, MemberId, MemberRecord, RemovedRecord, author};
    use crate::testing::TestMember;

    fn expired(id: &str, lifetime: Duration) -> TokenRecord {
        let end = "2027-01-01T00:00:00Z";
        let fields = json!({"id": id, "hash": "", "role": "node", "created": end, "expires": end, "createdBy": "admin"});
        let token: TokenRecord = serde_json::from_value(fields).unwrap();

        TokenRecord { created: token.expires - lifetime, restricted: true, ..token }
    }

    async fn write(store: &RecordStore, then: impl Into<Vec<Op>>) {
        store.txn(author::node("n1", "test"), Vec::new(), then.into()).await.unwrap();
    }

    #[tokio::test]
    async fn token_with_the_shortest_lifetime_is_forgotten_first() {
        let local = TestMember::start().await;
        let store = &local.cluster.records;
        for number in 0..RETIRED_MAX {
            write(store, retire(&expired(&format!("image{number}"), Duration::days(365))).unwrap()).await;
        }
        assert_eq!(surplus(store).unwrap(), []);

        write(store, retire(&expired("manual", Duration::hours(1))).unwrap()).await;
        assert_eq!(surplus(store).unwrap(), [Op::Delete { key: key("manual") }]);
    }

    #[tokio::test]
    async fn theft_revokes_an_expired_token_and_a_new_authority_forgets_it() {
        let local = TestMember::start().await;
        let store = &local.cluster.records;
        let author = author::node("n1", "test");
        let token = expired("image", Duration::days(365));
        write(store, retire(&token).unwrap()).await;

        let device =
            MemberRecord { token: Some(token.id), ..MemberRecord::new(MemberId(7), "shop", token.expires) };
        let tombstone = RemovedRecord::of(&device, "admin", token.expires);
        write(store, [record_store::put(records::removed_key(device.id), &tombstone).unwrap()]).await;
        Theft::contain(&local.cluster, &author, "shop").await.unwrap();
        assert!(find(store, "image").unwrap().unwrap().value.revoked);

        let ca = store.get_local::<CaRecord>(&records::ca_key()).unwrap().unwrap();
        rotation::revoke_replaced(store, &author, &ca.value).await.unwrap();
        assert!(find(store, "image").unwrap().is_none());
    }
}
