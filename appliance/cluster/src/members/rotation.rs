//! The steps of a rotation of the certificate authority (CA) that need the seal key of this member.

use time::OffsetDateTime;

use crate::members::cluster_handle::ClusterHandle;
use crate::pki::ca_record::{CaError, key_of};
use crate::pki::ca_rotation::{self, RotationError};
use crate::pki::seal::SealKey;
use crate::records::feature_level::RESTRICTIONS;
use crate::records::{CaPhase, CaRecord, MemberRecord};

/// Begins a rotation. The next CA gets a new seal key, which this member stores first. The others fetch it from here.
pub fn begin(
    cluster: &ClusterHandle,
    record: &CaRecord,
    seal: SealKey,
    now: OffsetDateTime,
) -> Result<CaRecord, RotationError> {
    let begins = record.phase == CaPhase::Stable && record.previous.is_empty();
    // Older versions have one key, and never ask for another.
    let seal = match begins && cluster.records.has_level(RESTRICTIONS).unwrap_or_default() {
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
