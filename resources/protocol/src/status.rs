//! The status of a cluster as one member sees it. During a network partition, the members give different responses.

use std::collections::BTreeMap;

use appliance_analysis::diagnosis::IdleRule;
use appliance_resources::host::state::HostState;
use appliance_resources::{EnforcementState, Message};
use serde::{Deserialize, Serialize};

use crate::flags::flags;
use crate::open_enum::OpenEnum;
use crate::problem::{Problem, Subject};

flags! {
    /// The flags of `GET /cluster/status`.
    pub struct StatusFlags {
        /// The response has [`ClusterStatus::idle_rules`], which only a terminal shows.
        pub view: bool,
    }
}

/// The response of `GET /cluster/status` for users.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    /// The cluster id.
    pub cluster: String,
    /// Whether writes are possible now, as far as this member knows.
    pub quorum: bool,
    /// The id of the leader.
    pub leader: Option<String>,
    /// The term of Raft.
    pub term: Option<u64>,
    /// The revision of this member's store.
    pub revision: Option<u64>,
    /// The last revision that has changed what hosts enforce.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_revision: Option<u64>,
    /// What all members can enforce. Versions without feature levels do not report it.
    pub feature_level: Option<u32>,
    /// The id of the member that answered.
    pub node: String,
    /// Sorted by name.
    pub members: Vec<MemberStatus>,
    /// What the cluster does by itself.
    pub autopilot: Autopilot,
    /// Problems that no other field shows.
    pub alarms: Vec<String>,
    /// What an operator should know, and may have intended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The size and the reach of the history.
    pub history: Option<History>,
    /// The hash over all revisions of this member's store. Members with the same revision have the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_hash: Option<String>,
    /// The members of the cluster before a recovery that have not joined again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_returned: Vec<AbsentHost>,
    /// Whether these hosts may join by themselves, because a restore has kept the members.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_members: bool,
    /// Whether each removed host was restricted, if that is known and the host is not purged.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub was_restricted: BTreeMap<String, bool>,
    /// A site that has so many voters that the hosts at other sites would have no quorum without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum_site: Option<String>,
    /// The texts of `alarms`, with their commands as separate parts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarm_parts: Vec<Message>,
    /// The kind and the hosts of each of the `alarms`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarm_subjects: Vec<Subject>,
    /// The texts of `notes`, with their commands as separate parts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub note_parts: Vec<Message>,
    /// With the query parameter `view`: the rules that lack an address or an interface on all their hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub idle_rules: Vec<IdleRule>,
}

/// A host that has not returned after a recovery.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AbsentHost {
    /// Its member id in the old cluster.
    pub id: String,
    /// Its node name.
    pub name: String,
    /// Whether it is restricted.
    pub restricted: bool,
}

impl ClusterStatus {
    /// Adds alarms for clients of all versions.
    pub fn add_alarms(&mut self, alarms: impl IntoIterator<Item = Problem>) {
        for Problem { subject, text } in alarms {
            self.alarms.push(text.to_string());
            self.alarm_parts.push(text);
            self.alarm_subjects.push(subject);
        }
    }

    /// The alarms with their subjects.
    pub fn alarms(&self) -> Vec<Problem> {
        let subjects = self.alarm_subjects.iter().cloned().chain(std::iter::repeat(Subject::default()));
        let texts = Message::all_received(&self.alarm_parts, &self.alarms);

        subjects.zip(texts).map(|(subject, text)| Problem { subject, text }).collect()
    }

    /// Finds a member by name or id.
    pub fn member(&self, name: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == name || member.name == name)
    }

    /// The member that answered.
    pub fn answering_member(&self) -> Option<&MemberStatus> {
        self.member(&self.node)
    }

    /// The name of the member that answered.
    pub fn answering_name(&self) -> String {
        self.answering_member().map_or_else(|| self.node.clone(), |member| member.name.clone())
    }

    /// Whether the answering member was removed from the cluster. Its information about the others is then old.
    pub fn is_removed(&self) -> bool {
        self.answering_member().is_some_and(|member| member.role == MemberRole::Removed)
    }

    /// Whether the answering member knows nothing about the others: a replica gets their status from the leader.
    pub fn is_uninformed(&self) -> bool {
        !self.quorum && self.answering_member().is_some_and(|member| member.role == MemberRole::Replica)
    }

    /// Whether this is the member that answered.
    pub fn is_answering(&self, member: &MemberStatus) -> bool {
        member.id == self.node
    }

    /// The members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| member.role == MemberRole::Voter)
    }

    /// The number of reachable voters, including the answering member.
    pub fn reachable_voters(&self) -> usize {
        self.voters().filter(|member| self.is_reachable(member)).count()
    }

    /// The number of voters that make a quorum.
    pub fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether the answering member has contact with this member, or is this member.
    pub fn is_reachable(&self, member: &MemberStatus) -> bool {
        member.reachable || self.is_answering(member)
    }

    /// The reachable members, voters and learners.
    pub fn reachable_members(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| self.is_reachable(member) && member.role != MemberRole::Removed)
    }

    /// Whether writes continue while this member restarts: the other voters that respond and are up to date are a majority.
    pub fn can_restart(&self, member: &MemberStatus) -> bool {
        let others = || self.working_voters().filter(|voter| voter.id != member.id).count();
        self.quorum && (member.role != MemberRole::Voter || others() >= self.quorum_size())
    }

    /// How many further voters can fail before writes stop.
    pub fn spare_voters(&self) -> usize {
        if self.quorum { self.working_voters().count().saturating_sub(self.quorum_size()) } else { 0 }
    }

    /// The voters that respond and are up to date.
    fn working_voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.voters().filter(|voter| self.is_reachable(voter) && !voter.diverged && !voter.lags())
    }

    /// The members that are not reachable.
    pub fn missing(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| !self.is_reachable(member) && member.role != MemberRole::Removed)
    }
}

/// One member, as the answering member sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberStatus {
    /// 16 hexadecimal digits.
    pub id: String,
    /// Empty for a member without a record.
    pub name: String,
    /// Its role in Raft.
    pub role: OpenEnum<MemberRole>,
    /// Whether it is the leader.
    pub leader: bool,
    /// Its addresses for Raft.
    pub peer: Vec<String>,
    /// The addresses of its API.
    pub api: Vec<String>,
    /// The version of its program.
    pub version: Option<String>,
    /// The site of its host, or empty.
    pub site: String,
    /// What it can enforce.
    pub feature_level: Option<u32>,
    /// Whether it is connected, or has reported recently.
    pub reachable: bool,
    /// Why the last connection to it failed.
    pub failure: Option<String>,
    /// The time since the last contact.
    pub last_contact_ms: Option<u64>,
    /// The index of the last applied log entry.
    pub applied: Option<u64>,
    /// The index of the last log entry.
    pub last: Option<u64>,
    /// The term of the last log entry.
    pub last_term: Option<u64>,
    /// Its term of Raft.
    pub term: Option<u64>,
    /// The number of committed entries that it has not applied.
    pub lag: Option<u64>,
    /// The revision of its store.
    pub revision: Option<u64>,
    /// The revision that its host enforces.
    pub enforced_revision: Option<u64>,
    /// The state of the enforcement on its host.
    pub enforcement: Option<OpenEnum<EnforcementState>>,
    /// How well its host is protected, according to its last report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_state: Option<HostState>,
    /// The time since its last report about the enforcement. A node reports changes only.
    pub reported_ms: Option<u64>,
    /// Whether its data differs from that of the others.
    pub diverged: bool,
    /// When its certificate expires.
    pub certificate_expires: Option<String>,
    /// The result of [`ClusterStatus::can_restart`], for scripts.
    pub can_restart: Option<bool>,
    /// Whether it may only enforce policy and report about itself.
    pub restricted: bool,
}

/// The largest lag, in log entries, that still counts as a short load peak.
const LAG_MAX: u64 = 1_000;

impl MemberStatus {
    /// Whether it lags by more than `LAG_MAX` log entries.
    pub fn lags(&self) -> bool {
        self.lag.is_some_and(|lag| lag > LAG_MAX)
    }

    /// Whether it is a voter or a learner.
    pub fn is_in_group(&self) -> bool {
        self.role == MemberRole::Voter || self.role == MemberRole::Learner
    }
}

/// The role of a member in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// It counts for the quorum.
    Voter,
    /// It receives the log, but does not vote.
    Learner,
    /// It is not in the Raft group, and follows a member of it.
    Replica,
    /// The cluster has removed it. Only the member itself reports this.
    Removed,
}

/// What the cluster does by itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Autopilot {
    /// How long a voter may be unreachable before a learner replaces it.
    pub replace_after_seconds: Option<u64>,
}

/// The size of the history, and how far back it reaches.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct History {
    /// The current size.
    pub bytes: u64,
    /// The largest size.
    pub limit_bytes: u64,
    /// The first revision in the history.
    pub oldest_revision: u64,
    /// The time of that revision.
    pub oldest_time: Option<String>,
    /// From this revision on, no version of a large object is missing.
    pub complete_revision: u64,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_of_another_version_is_readable() {
        let members = json!([{"role": "witness", "enforcement": "Paused"}, {"role": "voter", "new": 1}, {}]);
        let status = ClusterStatus::deserialize(json!({"members": members})).expect("readable");
        let roles: Vec<String> = status.members.iter().map(|member| member.role.to_string()).collect();
        assert_eq!(roles, ["witness", "voter", ""]);
        assert_eq!(status.voters().count(), 1);
    }
}
