//! Reads the status of a cluster from a node's response, and draws conclusions from it.
//!
//! This file chooses the member with which `recover` should continue. `advice` says what the operator should do about each problem.

pub(crate) mod advice;

use appliance_protocol::status::{ClusterStatus, MemberStatus};
use serde::Deserialize;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The reachable member that a recovery should continue with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryCandidate {
    /// This member has everything that any reachable member has.
    One(String),
    /// No member has everything: one has the best log, another has applied the most entries.
    Unclear { best_log: String, most_applied: String },
}

/// Reads the response of a member.
pub(crate) fn read(answer: &Value) -> Result<ClusterStatus, String> {
    ClusterStatus::deserialize(answer)
        .map_err(|error| format!("cannot read the status from the node: {error}"))
}

/// The member on which the operator should run the recovery: the one with the best log. Like Raft, this compares
/// the term of the last entry first, then the length. A longer log of an older term ends with entries that were
/// never acknowledged.
///
/// The best log contains everything that other members have applied. If terms are missing, or the numbers
/// contradict this, the member must also have applied the most entries. Among equals the answering member is
/// preferred.
pub(crate) fn recovery_candidate(status: &ClusterStatus) -> Option<RecoveryCandidate> {
    let candidates = || status.reachable_members().filter(|member| !member.diverged);
    let terms_known = candidates().all(|member| member.last_term.is_some());
    // The term and the index of the last entry. Terms count only if every candidate reports one.
    let log = |member: &MemberStatus| {
        let term = if terms_known { member.last_term.unwrap_or(0) } else { 0 };
        (term, member.last.unwrap_or(0))
    };
    let applied = |member: &MemberStatus| member.applied.unwrap_or(0);

    let best_log =
        candidates().max_by_key(|member| (log(member), applied(member), status.is_answering(member)))?;
    let most_applied =
        candidates().max_by_key(|member| (applied(member), log(member), status.is_answering(member)))?;

    // Whether `member` has every entry that `other` has. If terms are unknown, only applied entries are certain.
    let has_all = |member: &MemberStatus, other: &MemberStatus| {
        let end = if terms_known { member.last.unwrap_or(0) } else { applied(member) };
        log(member) >= log(other) && end >= applied(other)
    };

    Some(if has_all(best_log, most_applied) {
        RecoveryCandidate::One(best_log.name.clone())
    } else if has_all(most_applied, best_log) {
        RecoveryCandidate::One(most_applied.name.clone())
    } else {
        RecoveryCandidate::Unclear {
            best_log: best_log.name.clone(),
            most_applied: most_applied.name.clone(),
        }
    })
}

/// The remaining time of the certificate, negative if it has expired.
pub(crate) fn certificate_left(member: &MemberStatus, now: OffsetDateTime) -> Option<time::Duration> {
    let expires = OffsetDateTime::parse(member.certificate_expires.as_deref()?, &Rfc3339).ok()?;
    Some(expires - now)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    pub(super) const NOW: OffsetDateTime = time::macros::datetime!(2026-01-01 00:00 UTC);

    /// The status that `a` reports. Each member has a name, whether it is reachable, and the indexes `applied` and `last`.
    pub(super) fn status(quorum: bool, members: &[(&str, bool, u64, u64)]) -> ClusterStatus {
        let member = |(name, reachable, applied, last): &(&str, bool, u64, u64)| {
            json!({"id": format!("id-{name}"), "name": name, "role": "voter", "reachable": reachable,
                   "applied": applied, "last": last, "lastContactMs": 300_000, "peer": [format!("{name}:2380")]})
        };
        let members: Vec<Value> = members.iter().map(member).collect();
        read(&json!({"quorum": quorum, "node": "id-a", "leader": null, "members": members})).unwrap()
    }

    #[test]
    fn recovery_prefers_the_member_with_most_data_then_the_answering_member() {
        let recovery_candidate =
            |members: &[(&str, bool, u64, u64)]| recovery_candidate(&status(false, members));
        let one = |name: &str| Some(RecoveryCandidate::One(name.to_string()));
        assert_eq!(
            recovery_candidate(&[("a", false, 5, 5), ("b", true, 5, 5), ("c", false, 9, 9)]),
            one("a")
        );
        assert_eq!(recovery_candidate(&[("a", false, 5, 5), ("b", true, 5, 6)]), one("b"));
        assert_eq!(recovery_candidate(&[("a", false, 4, 6), ("b", true, 5, 6)]), one("b"));
        let unclear = RecoveryCandidate::Unclear { best_log: "a".to_string(), most_applied: "b".to_string() };
        assert_eq!(recovery_candidate(&[("a", false, 5, 9), ("b", true, 7, 7)]), Some(unclear));
    }

    #[test]
    fn log_with_the_newer_term_is_better_than_a_longer_one() {
        // Name, applied index, last index, term of the last entry.
        let recovery_candidate = |members: &[(&str, u64, u64, Option<u64>)]| {
            let plain = members.iter().map(|(name, applied, last, _)| (*name, true, *applied, *last));
            let mut status = status(false, &plain.collect::<Vec<_>>());
            for (member, (.., term)) in status.members.iter_mut().zip(members) {
                member.last_term = *term;
            }
            recovery_candidate(&status)
        };
        let one = |name: &str| Some(RecoveryCandidate::One(name.to_string()));
        // The leader of term 3 never had the entries of `a` after 5, so they were not acknowledged.
        assert_eq!(recovery_candidate(&[("a", 5, 9, Some(2)), ("b", 7, 7, Some(3))]), one("b"));
        assert_eq!(recovery_candidate(&[("a", 5, 9, Some(2)), ("b", 4, 6, Some(3))]), one("b"));
        // With the same last term, one log is a prefix of the other.
        assert_eq!(recovery_candidate(&[("a", 5, 9, Some(3)), ("b", 7, 7, Some(3))]), one("a"));
        assert_eq!(
            recovery_candidate(&[("a", 5, 7, Some(3)), ("b", 5, 7, Some(3))]),
            one("a"),
            "the answering member is preferred"
        );
        // With contradictory numbers or missing terms, the operator must decide.
        let unclear = |best_log: &str, most_applied: &str| {
            Some(RecoveryCandidate::Unclear {
                best_log: best_log.to_string(),
                most_applied: most_applied.to_string(),
            })
        };
        assert_eq!(recovery_candidate(&[("a", 9, 9, Some(2)), ("b", 7, 7, Some(3))]), unclear("b", "a"));
        assert_eq!(recovery_candidate(&[("a", 5, 9, None), ("b", 7, 7, Some(3))]), unclear("a", "b"));
    }
}
