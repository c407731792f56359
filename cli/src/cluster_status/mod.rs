//! The status of a cluster as one member reports it. `advice` says what the operator should do.

mod advice;

use serde::Deserialize;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The response of `GET /cluster/status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClusterStatus {
    pub(crate) cluster: String,
    pub(crate) quorum: bool,
    pub(crate) leader: Option<String>,
    pub(crate) term: Option<u64>,
    pub(crate) revision: Option<u64>,
    /// What all members can enforce. Members of versions without feature levels do not report it.
    pub(crate) feature_level: Option<u32>,
    /// The id of the member that answered.
    pub(crate) node: String,
    pub(crate) members: Vec<MemberStatus>,
    pub(crate) alarms: Vec<String>,
    /// What an operator may have intended.
    pub(crate) notes: Vec<String>,
    /// Members of older versions do not report it.
    pub(crate) history: Option<History>,
}

/// The size of the history, and how far back it reaches.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct History {
    pub(crate) bytes: u64,
    pub(crate) limit_bytes: u64,
    pub(crate) oldest_revision: u64,
    pub(crate) oldest_time: Option<String>,
    /// From this revision on, no version of a large object is missing.
    pub(crate) complete_revision: u64,
}

/// One member, as the answering member sees it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MemberStatus {
    pub(crate) id: String,
    pub(crate) name: String,
    /// `voter`, `learner`, `replica` or `removed`.
    pub(crate) role: String,
    pub(crate) leader: bool,
    pub(crate) peer: Vec<String>,
    pub(crate) api: Vec<String>,
    pub(crate) version: Option<String>,
    /// What this member can enforce.
    pub(crate) feature_level: Option<u32>,
    pub(crate) reachable: bool,
    /// The last connection error of the answering member.
    pub(crate) failure: Option<String>,
    pub(crate) last_contact_ms: Option<u64>,
    pub(crate) applied: Option<u64>,
    /// The index of the last log entry.
    pub(crate) last: Option<u64>,
    /// The term of the last log entry. Older nodes do not report it.
    pub(crate) last_term: Option<u64>,
    pub(crate) term: Option<u64>,
    pub(crate) lag: Option<u64>,
    pub(crate) revision: Option<u64>,
    pub(crate) enforced_revision: Option<u64>,
    pub(crate) enforcement: Option<String>,
    pub(crate) site: String,
    /// The time since its last report about the enforcement.
    pub(crate) reported_ms: Option<u64>,
    pub(crate) diverged: bool,
    pub(crate) certificate_expires: Option<String>,
}

/// The reachable member that a recovery should continue with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryCandidate {
    /// This member has everything that any reachable member has.
    One(String),
    /// No member has everything: one has the best log, another has applied the most entries.
    Unclear { best_log: String, most_applied: String },
}

impl ClusterStatus {
    /// Reads the response of a member.
    pub(crate) fn read(answer: &Value) -> Result<ClusterStatus, String> {
        ClusterStatus::deserialize(answer)
            .map_err(|error| format!("cannot read the status from the node: {error}"))
    }

    /// Finds a member by name or id.
    pub(crate) fn member(&self, name: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == name || member.name == name)
    }

    /// The member that answered.
    pub(crate) fn answering_member(&self) -> Option<&MemberStatus> {
        self.member(&self.node)
    }

    /// The name of the member that answered.
    pub(crate) fn answering_name(&self) -> String {
        self.answering_member().map_or_else(|| self.node.clone(), |member| member.name.clone())
    }

    /// Whether the answering member was removed from the cluster. Its information about the others is then old.
    pub(crate) fn is_removed(&self) -> bool {
        self.answering_member().is_some_and(|member| member.role == "removed")
    }

    /// Whether the answering member knows nothing about the others: a replica gets their status from the leader.
    pub(crate) fn is_uninformed(&self) -> bool {
        !self.quorum && self.answering_member().is_some_and(|member| member.role == "replica")
    }

    pub(crate) fn is_answering(&self, member: &MemberStatus) -> bool {
        member.id == self.node
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| member.role == "voter")
    }

    /// The number of reachable voters, including the answering member.
    pub(crate) fn reachable_voters(&self) -> usize {
        self.voters().filter(|member| self.is_reachable(member)).count()
    }

    /// The number of voters that make a quorum.
    pub(crate) fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub(crate) fn is_reachable(&self, member: &MemberStatus) -> bool {
        member.reachable || self.is_answering(member)
    }

    /// The reachable members, voters and learners.
    pub(crate) fn reachable_members(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| self.is_reachable(member) && member.role != "removed")
    }

    /// The members that are not reachable.
    pub(crate) fn missing(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| !self.is_reachable(member) && member.role != "removed")
    }

    /// The member on which the operator should run the recovery: the one with the best log. Like Raft, this compares
    /// the term of the last entry first, then the length. A longer log of an older term ends with entries that were
    /// never acknowledged.
    ///
    /// The best log contains everything that other members have applied. If terms are missing, or the numbers
    /// contradict this, the member must also have applied the most entries. Among equals the answering member is
    /// preferred.
    pub(crate) fn recovery_candidate(&self) -> Option<RecoveryCandidate> {
        let candidates = || self.reachable_members().filter(|member| !member.diverged);
        let terms_known = candidates().all(|member| member.last_term.is_some());
        let log = |member: &MemberStatus| {
            (member.last_term.filter(|_| terms_known).unwrap_or(0), member.last_index())
        };
        let applied = |member: &MemberStatus| member.applied.unwrap_or(0);
        let best_log =
            candidates().max_by_key(|member| (log(member), applied(member), self.is_answering(member)))?;
        let most_applied =
            candidates().max_by_key(|member| (applied(member), log(member), self.is_answering(member)))?;
        // Whether `member` has every entry that `other` has. If terms are unknown, only applied entries are certain.
        let has_all = |member: &MemberStatus, other: &MemberStatus| {
            let end = if terms_known { member.last_index() } else { applied(member) };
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
}

impl MemberStatus {
    fn last_index(&self) -> u64 {
        self.last.unwrap_or(0)
    }

    /// The remaining time of the certificate, negative if it has expired.
    pub(crate) fn certificate_left(&self, now: OffsetDateTime) -> Option<time::Duration> {
        let expires = OffsetDateTime::parse(self.certificate_expires.as_deref()?, &Rfc3339).ok()?;
        Some(expires - now)
    }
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
        ClusterStatus::read(&json!({"quorum": quorum, "node": "id-a", "leader": null, "members": members}))
            .unwrap()
    }

    #[test]
    fn recovery_prefers_the_member_with_most_data_then_the_answering_member() {
        let recovery_candidate =
            |members: &[(&str, bool, u64, u64)]| status(false, members).recovery_candidate();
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
            status.recovery_candidate()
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
