//! The steps that replace the certificate authority (CA) without interrupting connections.
//!
//! ```text
//!            begin                 all trust both           all use the new CA       finish
//!  stable ──────────► distributing ──────────────► issuing ───────────────────────► stable ───► stable
//!  current            current, next                current = next, previous          + previous   current
//! ```
//!
//! Members use certificates of the next CA only after all members trust it. They trust the previous CA until all
//! members use the new one. Clients do not report which CA they trust, so the API shows them certificates of the
//! previous CA until an administrator finishes the rotation. Kubeconfigs that are created during the rotation trust
//! both.
//!
//! Each function calculates the next record. It is written on the condition that the record has not changed, so no
//! step is taken twice.

use appliance_resources::Message;
use time::OffsetDateTime;

use crate::clock;
use crate::pki::authority::Authority;
use crate::pki::ca_record::{Authorities, CaError, bundle, bundle_hash, key_of, sealed};
use crate::pki::certificate::Certificate;
use crate::pki::seal::{SealError, SealKey};
use crate::records::{CaPhase, CaRecord, MemberRecord};

/// Why a rotation cannot begin or finish.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error("{}", unfinished_message())]
    Unfinished,
    /// The names of the members that have not completed the current step.
    #[error("{}", waiting_message(.0).to_string())]
    Waiting(Vec<String>),
    #[error("cannot store a new seal key: {0}")]
    Seal(String),
    #[error("no rotation is in progress")]
    NotRotating,
    #[error(transparent)]
    Ca(#[from] CaError),
}

/// The text of [`RotationError::Unfinished`].
pub fn unfinished_message() -> Message {
    let problem = "the previous rotation is not finished, and the old CA is still trusted. Create new certificates and kubeconfigs for all \
                   clients, then run ";

    Message::from(problem).mention("ca rotate --finish")
}

/// The alarm and the error about the members that have not completed the current step.
pub(crate) fn waiting_message(members: &[String]) -> Message {
    Message::from(format!("the rotation of the CA waits for {}: start these members. ", members.join(", ")))
        .then("With --force the rotation continues without them. Then remove them (")
        .mention("member remove")
        .then("), and join them again later with empty data directories")
}

/// Begins a rotation; the newest key in `seal` encrypts the next CA. Returns the unchanged record if a rotation is in progress.
pub fn begin(
    record: &CaRecord,
    cluster_id: &str,
    seal: &SealKey,
    now: OffsetDateTime,
) -> Result<CaRecord, RotationError> {
    match (record.phase, record.previous.is_empty()) {
        (CaPhase::Stable, true) => {
            let next = Authority::create(cluster_id, record.generation + 1, now).map_err(CaError::from)?;
            let next = Some(sealed(&next, seal)?);
            Ok(CaRecord { next, phase: CaPhase::Distributing, ..record.clone() })
        }
        (CaPhase::Stable, false) => Err(RotationError::Unfinished),
        (CaPhase::Distributing | CaPhase::Issuing, _) => Ok(record.clone()),
    }
}

/// Whether a stolen host may have the key of the newest CA.
pub fn is_exposed(record: &CaRecord) -> bool {
    record.exposed.is_some_and(|exposed| exposed >= newest_generation(record))
}

/// The generation of the newest CA, which may be one that a rotation is still distributing.
pub(crate) fn newest_generation(record: &CaRecord) -> u64 {
    record.generation + u64::from(record.next.is_some())
}

/// Repairs a CA whose certificate is not valid at `now`: returns the record with a new certificate for the same key, or `None` if there is
/// nothing to do. Older versions took the dates from a clock that may have been wrong. Tokens and issued certificates stay valid.
pub(crate) fn extend(
    record: &CaRecord,
    seal: &SealKey,
    now: OffsetDateTime,
) -> Result<Option<CaRecord>, CaError> {
    let Certificate { not_before, not_after, .. } = Certificate::from_pem(&record.current.certificate)?;
    let is_valid = (not_before..not_after).contains(&now);
    let is_clock_unset = now < clock::EARLIEST;
    if is_valid || is_clock_unset || record.phase != CaPhase::Stable {
        return Ok(None);
    }
    let extended = Authorities::unseal(record, seal)?.current.extended(now)?;
    // Encrypt with the same seal key as before, because other members may lack this member's newest one.
    let seal = key_of(&record.current, seal).ok_or(SealError::Undecryptable)?;
    Ok(Some(CaRecord { current: sealed(&extended, &seal)?, ..record.clone() }))
}

/// The members that have not completed the current step; in a stable cluster, those for which [`finish`] waits.
pub fn waiting_for(record: &CaRecord, members: &[MemberRecord]) -> Vec<String> {
    let trusted = bundle_hash(&bundle(record));
    let issuer = Certificate::from_pem(&record.current.certificate).map(|read| read.fingerprint);
    let done = |member: &MemberRecord| match record.phase {
        CaPhase::Distributing => member.trusts == trusted,
        CaPhase::Issuing => issuer.as_ref() == Ok(&member.issuer),
        CaPhase::Stable => record.previous.is_empty() || issuer.as_ref() == Ok(&member.issuer),
    };
    members.iter().filter(|member| !done(member)).map(|member| member.name.clone()).collect()
}

/// The next step, if all members have completed the current one. `force` ignores those that have not.
pub fn advance(record: &CaRecord, members: &[MemberRecord], force: bool) -> Option<CaRecord> {
    if !force && !waiting_for(record, members).is_empty() {
        return None;
    }
    match (record.phase, &record.next) {
        (CaPhase::Distributing, Some(next)) => Some(CaRecord {
            generation: record.generation + 1,
            current: next.clone(),
            next: None,
            previous: std::iter::once(&record.current).chain(&record.previous).cloned().collect(),
            phase: CaPhase::Issuing,
            ..record.clone()
        }),
        // Without a next CA the record is damaged, and the rotation ends.
        (CaPhase::Distributing, None) | (CaPhase::Issuing, _) => {
            Some(CaRecord { phase: CaPhase::Stable, ..record.clone() })
        }
        (CaPhase::Stable, _) => None,
    }
}

/// Removes the previous CA from the trusted CAs. `force` ignores members that still use its certificates.
pub fn finish(record: &CaRecord, members: &[MemberRecord], force: bool) -> Result<CaRecord, RotationError> {
    let waiting = waiting_for(record, members);
    match record.phase {
        // No member uses the next CA yet. Without the current CA, members would not trust each other.
        CaPhase::Distributing => Err(RotationError::Waiting(waiting)),
        CaPhase::Issuing | CaPhase::Stable if !force && !waiting.is_empty() => {
            Err(RotationError::Waiting(waiting))
        }
        CaPhase::Stable if record.previous.is_empty() => Err(RotationError::NotRotating),
        CaPhase::Issuing | CaPhase::Stable => {
            Ok(CaRecord { previous: Vec::new(), phase: CaPhase::Stable, ..record.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use time::Duration;
    use time::macros::datetime;

    use super::*;
    use crate::pki::authority::Profile;
    use crate::pki::ca_record::{Authorities, first_record};
    use crate::records::{CaKey, MemberId};

    const NOW: OffsetDateTime = datetime!(2026-11-20 12:00 UTC);

    fn stable(seal: &SealKey) -> CaRecord {
        first_record(&Authority::create("c0ffee", 1, NOW).expect("created"), seal).expect("sealed")
    }

    fn begin_rotation(record: &CaRecord, seal: &SealKey) -> CaRecord {
        begin(record, "c0ffee", seal, NOW).expect("begins")
    }

    fn fingerprint(key: &CaKey) -> String {
        Certificate::from_pem(&key.certificate).expect("read").fingerprint
    }

    /// A member, with its published record and its current keys.
    #[derive(Clone)]
    struct Member {
        record: MemberRecord,
        bundle: Vec<String>,
        certificate: Certificate,
    }

    impl Member {
        fn new(name: &str, record: &CaRecord, seal: &SealKey) -> Member {
            let authorities = Authorities::unseal(record, seal).expect("opens");
            let mut member = Member {
                record: MemberRecord::new(MemberId(1), name, NOW),
                bundle: Vec::new(),
                certificate: authorities.current.certificate().clone(),
            };
            member.update_keys(record, seal);
            member.publish();
            member
        }

        /// Gets the keys that the CA record requires.
        fn update_keys(&mut self, record: &CaRecord, seal: &SealKey) {
            let authorities = Authorities::unseal(record, seal).expect("opens");
            let profile = Profile::Node { name: &self.record.name, hosts: &[], uri: "appliance://c/1" };
            let pem = authorities.current.issue(&profile, Duration::DAY, NOW).expect("issued");
            self.certificate = Certificate::from_pem(&pem.certificate).expect("read");
            self.bundle = authorities.bundle;
        }

        /// Writes the state of its keys to its record.
        fn publish(&mut self) {
            self.record.trusts = bundle_hash(&self.bundle);
            let mut trusted = self.bundle.iter().map(|pem| Certificate::from_pem(pem).expect("read"));
            let issuer = trusted.find(|authority| self.certificate.is_issued_by(authority));
            self.record.issuer = issuer.map(|authority| authority.fingerprint).unwrap_or_default();
        }

        fn trusts(&self, other: &Member) -> bool {
            let authority = |pem: &String| Certificate::from_pem(pem).expect("read");
            self.bundle.iter().any(|pem| other.certificate.is_issued_by(&authority(pem)))
        }
    }

    /// Three members follow the record and publish their keys in random orders.
    #[test]
    fn members_trust_each_other_throughout_a_rotation() {
        let seal = SealKey::generate().expect("randomness");
        for seed in 0..60_u64 {
            let mut record = stable(&seal);
            let mut members: BTreeMap<&str, Member> =
                ["a", "b", "c"].map(|name| (name, Member::new(name, &record, &seal))).into();
            record = begin_rotation(&record, &seal);
            let (mut random, mut finished, mut steps) = (seed, false, 0);
            while !finished {
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                let member = members.values_mut().nth((random >> 33) as usize % 3).expect("a member");
                match (random >> 40) % 4 {
                    0 | 1 => member.update_keys(&record, &seal),
                    2 => member.publish(),
                    _ => {
                        let records: Vec<_> = members.values().map(|member| member.record.clone()).collect();
                        if let Some(next) = advance(&record, &records, false) {
                            record = next;
                        } else if let Ok(next) = finish(&record, &records, false) {
                            (record, finished) = (next, true);
                        }
                    }
                }
                for (member, other) in members.values().flat_map(|m| members.values().map(move |o| (m, o))) {
                    assert!(member.trusts(other), "seed {seed}, step {steps}, {:?}", record.phase);
                }
                steps += 1;
                assert!(steps < 10_000, "seed {seed}: the rotation never ends");
            }
            assert_eq!((record.generation, record.previous.len()), (2, 0));
        }
    }

    #[test]
    fn each_step_waits_for_all_members_unless_forced() {
        let seal = SealKey::generate().expect("randomness");
        let record = stable(&seal);
        let (mut a, b) = (Member::new("a", &record, &seal), Member::new("b", &record, &seal));
        let record = begin_rotation(&record, &seal);
        a.update_keys(&record, &seal);
        a.publish();
        let members = [a.record.clone(), b.record.clone()];
        assert_eq!(waiting_for(&record, &members), ["b"]);
        assert_eq!(advance(&record, &members, false), None);
        assert!(
            matches!(finish(&record, &members, true), Err(RotationError::Waiting(names)) if names == ["b"])
        );

        let issuing = advance(&record, &members, true).expect("forced");
        assert_eq!((issuing.phase, issuing.generation), (CaPhase::Issuing, 2));
        assert_eq!(
            bundle_hash(&bundle(&issuing)),
            bundle_hash(&bundle(&record)),
            "the trusted CAs are the same"
        );
        let stable = advance(&issuing, &members, true).expect("forced");
        assert_eq!(stable.phase, CaPhase::Stable);
        assert!(matches!(begin(&stable, "c", &seal, NOW), Err(RotationError::Unfinished)));
        assert!(matches!(finish(&stable, &members, false), Err(RotationError::Waiting(_))));
        let finished = finish(&stable, &members, true).expect("forced");
        assert_eq!(bundle(&finished).len(), 1);
        assert!(matches!(finish(&finished, &members, true), Err(RotationError::NotRotating)));
    }

    #[test]
    fn clients_see_the_old_authority_until_the_rotation_is_finished() {
        let seal = SealKey::generate().expect("randomness");
        let stable = stable(&seal);
        let old = fingerprint(&stable.current);
        let api_authority = |record: &CaRecord| {
            let authorities = Authorities::unseal(record, &seal).expect("opens");
            authorities.previous.unwrap_or(authorities.current).certificate().fingerprint.clone()
        };
        let distributing = begin_rotation(&stable, &seal);
        let issuing = advance(&distributing, &[], false).expect("no member to wait for");
        let waiting = advance(&issuing, &[], false).expect("no member to wait for");
        for record in [&stable, &distributing, &issuing, &waiting] {
            assert_eq!(api_authority(record), old, "{:?}", record.phase);
        }
        let finished = finish(&waiting, &[], false).expect("finishes");
        assert_eq!(api_authority(&finished), fingerprint(&finished.current));
        assert_ne!(api_authority(&finished), old);
        assert_eq!(begin_rotation(&issuing, &seal), issuing, "a rotation in progress does not begin again");
    }
}
