//! The steps of a rotation of the certificate authority (CA) that have side effects. `pki::ca_rotation` only calculates the next record of
//! the CA. This file also creates the seal key that encrypts the next CA, and revokes what the old CA has issued.

use appliance_storage::Author;
use time::OffsetDateTime;

use crate::members::cluster_handle::ClusterHandle;
use crate::members::theft::{REVOKED_MAX, revoke_all};
use crate::pki::ca_record::{CaError, key_of};
use crate::pki::ca_rotation::{self, RotationError};
use crate::pki::certificate::Certificate;
use crate::pki::seal::SealKey;
use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{self, CaPhase, CaRecord, CredentialRecord, MemberRecord, TokenRecord, retired_tokens};

/// Begins a rotation. The next CA gets a new seal key, which this member stores first. The others fetch it from here.
pub fn begin(
    cluster: &ClusterHandle,
    record: &CaRecord,
    seal: SealKey,
    now: OffsetDateTime,
) -> Result<CaRecord, RotationError> {
    let begins = record.phase == CaPhase::Stable && record.previous.is_empty();

    let seal = match begins {
        true => {
            let new = SealKey::generate().map_err(CaError::from)?;
            cluster.keyring.add_seal(&new).map_err(|error| RotationError::Seal(error.to_string()))?
        }
        false => key_of(&record.current, &seal).unwrap_or(seal),
    };
    ca_rotation::begin(record, &cluster.cluster_id, &seal, now)
}

/// Takes the next step without waiting for members. If the key of the next CA has not reached this member, its only copy may be
/// lost, so the rotation begins again.
pub fn force(
    cluster: &ClusterHandle,
    record: &CaRecord,
    members: &[MemberRecord],
    seal: SealKey,
    now: OffsetDateTime,
) -> Result<CaRecord, RotationError> {
    if record.next.as_ref().is_some_and(|next| key_of(next, &seal).is_none()) {
        return begin(cluster, &CaRecord { next: None, phase: CaPhase::Stable, ..record.clone() }, seal, now);
    }
    Ok(ca_rotation::advance(record, members, true).unwrap_or_else(|| record.clone()))
}

pub fn current_fingerprint(record: &CaRecord) -> String {
    Certificate::from_pem(&record.current.certificate).map(|read| read.fingerprint).unwrap_or_default()
}

/// Revokes the join tokens and the client certificates of earlier CAs. A token would otherwise stay valid, because only the joining host
/// checks the CA that it names.
pub async fn revoke_replaced(
    records: &RecordStore,
    author: &Author,
    record: &CaRecord,
) -> Result<(), RecordStoreError> {
    let current = current_fingerprint(record);
    let mut tokens = records.list_local::<TokenRecord>(records::TOKENS)?;
    tokens.retain(|token| token.value.ca != current);
    let mut certificates = records.list_local::<CredentialRecord>(records::CREDENTIALS)?;
    certificates.retain(|credential| credential.value.hash.is_empty() && credential.value.ca != current);
    revoke_all(records, author, &tokens, &certificates).await?;

    for batch in retired_tokens::of_other_authorities(records, &current)?.chunks(REVOKED_MAX) {
        records.txn(Author { request: None, ..author.clone() }, Vec::new(), batch.to_vec()).await?;
    }
    Ok(())
}
