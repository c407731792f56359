//! The answer of `/cluster/status`: the cluster as this member sees it.
//!
//! It needs no quorum. During a network partition the members of each side give different answers, so the answer
//! names the member that gave it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_consensus::transport::{OutboundState, PeerConnections};
use appliance_consensus::{Status, StatusReport};
use appliance_protocol::OpenEnum::Known;
use appliance_protocol::problem::{Problem, ProblemKind};
use appliance_protocol::status::{AbsentHost, Autopilot, ClusterStatus, MemberRole, MemberStatus};
use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_resources::{EnforcementState, Message};
use serde::{Deserialize, Serialize};
use time::format_description::well_known::Rfc3339;

use crate::peers::own_addresses::only_loopback;
use crate::records::{MemberId, MemberRecord};
use crate::status::node_reports::HostStatus;
use crate::status::{lost_changes, trust_notes};

/// A member that has not reported for longer is not reachable. Members report every second, or with each tick if ticks are longer.
pub fn reachable_within(tick: Duration) -> Duration {
    tick.max(Duration::from_secs(1)).saturating_mul(3)
}

/// Alarms of other nodes that are listed.
const ALARMS_MAX: usize = 20;

/// The short form of the status, which another node gets when it asks whether this cluster has a quorum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QuorumStatus {
    pub cluster: String,
    pub quorum: bool,
    /// The cluster from whose data a recovery has made this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<String>,
    /// The id of the leader and its peer addresses, for a member that knows only the old ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<(MemberId, Vec<String>)>,
    /// Whether another node has joined in place of the one that asks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_caller_replaced: bool,
    /// Whether the node that asks is no member, but an operator has approved it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_caller_approved: bool,
}

impl QuorumStatus {
    pub fn new(
        status: ClusterStatus,
        recovered_from: Option<String>,
        is_caller_replaced: bool,
    ) -> QuorumStatus {
        let leader = status.members.into_iter().find(|member| member.leader);
        let leader = leader.and_then(|leader| Some((leader.id.parse().ok()?, leader.peer)));
        QuorumStatus {
            cluster: status.cluster,
            quorum: status.quorum,
            recovered_from,
            leader,
            is_caller_replaced,
            is_caller_approved: false,
        }
    }
}

/// The data that the status is calculated from.
pub struct StatusInputs<'a> {
    /// The cluster id.
    pub cluster: &'a str,
    /// This member.
    pub own: MemberId,
    pub raft: &'a Status,
    /// The length of one tick of Raft.
    pub tick: Duration,
    /// The revision of this member's store.
    pub revision: u64,
    /// The last change of policy that each member has had time to enforce.
    pub policy_revision: u64,
    /// The feature level of the cluster.
    pub feature_level: u32,
    /// The members' records.
    pub records: &'a [MemberRecord],
    /// The hosts that have not returned after a recovery.
    pub absent: &'a [MemberRecord],
    /// Whether a ClusterAccess exists.
    pub has_cluster_access: bool,
    /// What each node has reported last.
    pub hosts: &'a BTreeMap<MemberId, HostStatus>,
    /// How long a voter may be unreachable before a learner replaces it.
    pub replace_after: Option<Duration>,
    /// Whether the cluster has removed this member.
    pub removed: bool,
    pub alarms: Vec<Message>,
    /// The connections to the other members.
    pub connections: &'a BTreeMap<u64, PeerConnections>,
}

impl StatusInputs<'_> {
    pub fn status(self) -> ClusterStatus {
        let recorded = self.records.iter().map(|record| record.id);
        let ids: BTreeSet<MemberId> =
            recorded.chain(self.raft.group().map(MemberId)).chain([self.own]).collect();
        let quorum = self.raft.has_quorum() && !self.removed;
        let records: BTreeMap<MemberId, &MemberRecord> =
            self.records.iter().map(|record| (record.id, record)).collect_map();
        let mut members: Vec<MemberStatus> =
            ids.into_iter().map(|id| self.member(id, records.get(&id).copied())).collect();
        let alarms_of_members = self.alarms_of_members(&members, quorum);
        members.compact_sort_by(|a, b| a.name.cmp(&b.name).then(a.id.cmp(&b.id)));

        let mut status = ClusterStatus {
            cluster: self.cluster.to_owned(),
            quorum,
            leader: self.raft.leader.filter(|_| !self.removed).map(|id| MemberId(id).to_string()),
            term: Some(self.raft.term),
            revision: Some(self.revision),
            feature_level: Some(self.feature_level),
            node: self.own.to_string(),
            members,
            autopilot: Autopilot { replace_after_seconds: self.replace_after.map(|after| after.as_secs()) },
            not_returned: self
                .absent
                .iter()
                .map(|host| AbsentHost {
                    id: host.id.to_string(),
                    name: host.name.clone(),
                    restricted: host.restricted,
                })
                .collect(),
            ..ClusterStatus::default()
        };

        let own_name = status.answering_name();
        status
            .add_alarms(self.alarms.iter().map(|alarm| Problem::new(ProblemKind::Alarm, [&own_name], alarm)));
        status.add_alarms(lost_changes::alarms(self.records, self.hosts));
        status.add_alarms(self.alarms_of_others());
        status.add_alarms(alarms_of_members);

        let is_member_missing = status.missing().next().is_some();
        status.note_parts.extend(self.missing_voters());
        status.note_parts.extend(trust_notes::all(
            self.records,
            self.absent,
            self.has_cluster_access,
            is_member_missing,
        ));
        status.notes = status.note_parts.iter().map(Message::to_string).collect();

        for index in 0..status.members.len() {
            status.members[index].can_restart = Some(status.can_restart(&status.members[index]));
        }
        status
    }

    /// The alarms in the reports of other nodes, each with the first node that has it.
    fn alarms_of_others(&self) -> Vec<Problem> {
        let own = Vec::from_iter(self.alarms.iter().map(Message::to_string));
        let mut by_text = BTreeMap::new();
        for record in self.records.iter().filter(|record| record.id != self.own) {
            let Some(host) = self.hosts.get(&record.id).filter(|host| host.connected) else { continue };
            for alarm in Message::all_received(&host.alarm_parts, &host.alarms) {
                by_text.entry(alarm.to_string()).or_insert((&record.name, alarm));
            }
        }
        by_text.retain(|text, _| !own.contains(text));

        let more = by_text.len().saturating_sub(ALARMS_MAX);
        let listed = by_text.into_values().take(ALARMS_MAX);
        let listed = listed.map(|(node, alarm)| {
            Problem::new(ProblemKind::Alarm, [node], Message::from(format!("{node} reports: ")).then(alarm))
        });
        let rest = Message::from(format!("{more} more; to see them all: ")).ctl("get nodereport -o yaml");
        listed.chain((more > 0).then(|| Problem::of_cluster(ProblemKind::Alarm, rest))).collect()
    }

    /// The problems that this member sees in the state and the records of the members.
    fn alarms_of_members(&self, members: &[MemberStatus], quorum: bool) -> Vec<Problem> {
        let mut alarms = Vec::new();
        for MemberStatus { id, name, .. } in members.iter().filter(|member| member.diverged) {
            let text = format!("the data of member {id} ({name}) differs from that of the others");
            alarms.push(Problem::new(ProblemKind::Diverged, [name], text));
        }
        for member in members {
            let text = self.connection_problem(member);
            alarms.extend(text.map(|text| Problem::new(ProblemKind::Connection, [&member.name], text)));
        }
        if quorum {
            alarms.extend(self.behind(members));
        }
        alarms.extend(self.outdated_members());
        alarms.extend(self.records.iter().filter(|record| record.disk_low).map(|record| {
            Problem::new(ProblemKind::DiskFull, [&record.name], format!(
                "the disk of {} is nearly full, and a full disk stops its node: free some space (for example with `journalctl \
                 --vacuum-size=50M`), or lower historyLimitMiB in the SafetySettings",
                record.name
            ))
        }));
        alarms
    }

    /// Why a cluster with enough hosts has too few voters to survive the loss of one.
    fn missing_voters(&self) -> Option<Message> {
        let is_outside = |record: &&MemberRecord| record.may_vote() && !self.raft.is_in_group(record.id.0);
        let MemberRecord { name, peer, .. } = self.records.iter().find(is_outside)?;
        (self.raft.group().count() < 3 && !self.removed).then(|| {
            Message::from(format!("{name} does not vote until the voting hosts"))
                .then(format!(" can connect to {}. ", peer.join(", ")))
                .then("That is normal behind NAT, and in the first minute after a join. ")
                .then("Otherwise open this port, or correct the address with --advertise-address")
        })
    }

    /// A problem with a member's connections that needs an operator. An unreachable member may come back by itself.
    fn connection_problem(&self, member: &MemberStatus) -> Option<String> {
        if self.removed || member.restricted {
            return None;
        }
        let MemberStatus { id, name, peer, reachable, .. } = member;
        let has_outside_address = |record: &MemberRecord| !record.restricted && !only_loopback(&record.peer);
        if only_loopback(peer) && self.records.iter().any(has_outside_address) {
            let peer = peer.join(", ");
            return Some(format!(
                "member {id} ({name}) has only the address {peer}, to which no other host can connect: restart it with \
                 --advertise-address"
            ));
        }
        if self.raft.is_replica {
            // No member connects to a replica.
            return None;
        }
        let connection = self.connections.get(&id.parse::<MemberId>().ok()?.0)?;
        // `inbound` says whether that member has a connection to this one.
        match (&connection.outbound, connection.inbound) {
            // The member runs, because it has a connection to this one. So its address is probably wrong.
            (
                OutboundState::Connecting { failure: Some(reason) } | OutboundState::Rejected { reason },
                true,
            ) => Some(format!(
                "no connection to member {id} ({name}) {reason}; if that is not its address, restart it with \
                     --advertise-address"
            )),
            (OutboundState::Rejected { reason }, false) => {
                Some(format!("no connection to member {id} ({name}) {reason}"))
            }
            (OutboundState::Connected { .. }, false) if !reachable => Some(format!(
                "member {id} ({name}) does not connect to this one: if it cannot reach this host's address, restart this node \
                 with --advertise-address"
            )),
            _ => None,
        }
    }

    /// An alarm about the members that answer, but do not report the current policy. Other states have their own advice.
    fn behind(&self, members: &[MemberStatus]) -> Option<Problem> {
        let behind = members.iter().filter(|member| {
            let enforces =
                member.enforcement.as_ref().is_none_or(|state| *state == EnforcementState::Enforcing);
            member.reachable && enforces && member.enforced_revision.unwrap_or(0) < self.policy_revision
        });
        let names: Vec<&str> = behind.map(|member| member.name.as_str()).take(ALARMS_MAX).collect();
        let text = format!(
            "the current rules may not be in force on {}: if this stays, see the log there",
            names.join(", ")
        );

        (!names.is_empty()).then(|| Problem::new(ProblemKind::NotEnforced, names, text))
    }

    /// Alarms about members that are too old for the feature level of the cluster.
    fn outdated_members(&self) -> impl Iterator<Item = Problem> {
        let outdated = self.records.iter().filter(|record| record.feature_level < self.feature_level);
        outdated.map(|MemberRecord { name, version, .. }| {
            let text = format!("{name} needs an upgrade: its version {version} is too old for the cluster; it keeps its last ruleset");
            Problem::new(ProblemKind::OldVersion, [name], text)
        })
    }

    fn member(&self, id: MemberId, record: Option<&MemberRecord>) -> MemberStatus {
        let host = self.hosts.get(&id);
        let (since_contact, report) = self.last_report(id);

        // Only the leader, or a member of the Raft group, knows whether another node is connected.
        let is_connected = host.is_some_and(|host| host.connected);
        let since_contact = match host {
            Some(host) if since_contact.is_none() && !host.connected => {
                Some(Duration::from_millis(host.age_ms))
            }
            _ => since_contact,
        };

        let newest = self.raft.commit.max(self.raft.applied);
        let addresses = |of: fn(&MemberRecord) -> Vec<String>| record.map(of).unwrap_or_default();
        let reachable = is_connected || since_contact.is_some_and(|time| time <= reachable_within(self.tick));
        let mut host_state = host.and_then(|host| host.host_state.clone());
        if let Some(state) = &mut host_state {
            state.policy_may_be_old |= !reachable || !self.raft.has_quorum();
        }

        MemberStatus {
            id: id.to_string(),
            name: record.map(|record| record.name.clone()).unwrap_or_default(),
            role: Known(self.role(id)),
            leader: self.raft.leader == Some(id.0) && !self.removed,
            peer: addresses(|record| record.peer.clone()),
            api: addresses(|record| record.api.clone()),
            version: Some(record.map(|record| record.version.clone()).unwrap_or_default()),
            site: record.map(|record| record.site.clone()).unwrap_or_default(),
            feature_level: Some(record.map_or(0, |record| record.feature_level)),
            reachable,
            failure: self
                .connections
                .get(&id.0)
                .and_then(|connection| connection.outbound.problem())
                .map(str::to_owned),
            last_contact_ms: since_contact.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            applied: report.map(|report| report.applied),
            last: report.map(|report| report.last),
            last_term: report.map(|report| report.last_term),
            term: report.map(|report| report.term),
            lag: report.map(|report| newest.saturating_sub(report.applied)),
            revision: report.map(|report| report.revision),
            enforced_revision: host.map(|host| host.revision),
            enforcement: host.map(|host| Known(host.state)),
            host_state,
            reported_ms: host.map(|host| host.age_ms),
            diverged: report.is_some_and(|report| report.diverged),
            certificate_expires: record.and_then(|record| record.certificate_expires?.format(&Rfc3339).ok()),
            can_restart: None,
            restricted: record.is_some_and(|record| record.restricted),
        }
    }

    fn role(&self, id: MemberId) -> MemberRole {
        if id == self.own && self.removed {
            MemberRole::Removed
        } else if self.raft.voters.contains(&id.0) {
            MemberRole::Voter
        } else if self.raft.learners.contains(&id.0) || self.raft.outgoing_voters.contains(&id.0) {
            MemberRole::Learner
        } else {
            MemberRole::Replica
        }
    }

    /// The time since the last contact, and what the member reported then.
    fn last_report(&self, id: MemberId) -> (Option<Duration>, Option<StatusReport>) {
        if id == self.own {
            let report = StatusReport {
                applied: self.raft.applied,
                last: self.raft.last,
                last_term: self.raft.last_term,
                term: self.raft.term,
                revision: self.revision,
                diverged: self.raft.diverged,
                ..StatusReport::default()
            };
            return (Some(Duration::ZERO), Some(report));
        }
        let Some(peer) = self.raft.peers.get(&id.0) else { return (None, None) };
        let had_contact = peer.last_contact_ticks != u32::MAX;
        (had_contact.then(|| self.tick.saturating_mul(peer.last_contact_ticks)), peer.reported)
    }
}

#[cfg(test)]
mod tests {
    use appliance_consensus::PeerStatus;
    use time::macros::datetime;

    use super::*;

    fn record(id: u64, name: &str) -> MemberRecord {
        MemberRecord {
            peer: vec![format!("10.0.0.{id}:2380")],
            api: vec![format!("10.0.0.{id}:6443")],
            version: "0.1.0".to_owned(),
            certificate_expires: Some(datetime!(2027-02-18 12:00 UTC)),
            ..MemberRecord::new(MemberId(id), name, datetime!(2026-11-20 12:00 UTC))
        }
    }

    fn raft() -> Status {
        let reported =
            StatusReport { applied: 90, last: 100, last_term: 2, revision: 40, ..StatusReport::default() };
        let connected =
            PeerStatus { reported: Some(reported), last_contact_ticks: 4, ..PeerStatus::default() };
        let unreachable = PeerStatus { last_contact_ticks: 100, ..connected };
        let never_connected = PeerStatus { last_contact_ticks: u32::MAX, ..PeerStatus::default() };
        Status {
            node_id: 1,
            leader: Some(1),
            term: 3,
            commit: 100,
            applied: 100,
            last: 101,
            last_term: 3,
            voters: vec![1, 2, 3],
            learners: vec![4],
            peers: [(2, connected), (3, unreachable), (4, never_connected)].into(),
            ..Status::default()
        }
    }

    fn status(raft: &Status, removed: bool) -> ClusterStatus {
        let records = [record(1, "a"), record(2, "b"), record(3, "c"), record(5, "e")];
        status_with(raft, removed, &records, &connections())
    }

    fn status_with(
        raft: &Status,
        removed: bool,
        records: &[MemberRecord],
        connections: &BTreeMap<u64, PeerConnections>,
    ) -> ClusterStatus {
        let host = HostStatus {
            revision: 39,
            state: EnforcementState::Enforcing,
            connected: true,
            ..HostStatus::default()
        };
        let hosts = [(MemberId(2), host)].into();

        StatusInputs { removed, ..inputs(raft, records, &hosts, connections) }.status()
    }

    fn inputs<'a>(
        raft: &'a Status,
        records: &'a [MemberRecord],
        hosts: &'a BTreeMap<MemberId, HostStatus>,
        connections: &'a BTreeMap<u64, PeerConnections>,
    ) -> StatusInputs<'a> {
        StatusInputs {
            absent: &[],
            has_cluster_access: false,
            policy_revision: 0,
            cluster: "c0ffee",
            own: MemberId(1),
            raft,
            tick: Duration::from_millis(100),
            revision: 42,
            feature_level: 0,
            records,
            hosts,
            replace_after: Some(Duration::from_secs(600)),
            removed: false,
            alarms: vec!["the disk is slow".into()],
            connections,
        }
    }

    /// One connected member, one that does not answer, and one that refuses the connection.
    fn connections() -> BTreeMap<u64, PeerConnections> {
        let unreachable =
            OutboundState::Connecting { failure: Some("at 10.0.0.3:2380: timed out".to_owned()) };
        let rejected = OutboundState::Rejected { reason: "at 10.0.0.5:2380: another cluster".to_owned() };
        let connected = OutboundState::Connected { address: "10.0.0.2:2380".to_owned() };
        let connection = |outbound| PeerConnections { outbound, ..PeerConnections::default() };
        [(2, connected), (3, unreachable), (5, rejected)]
            .map(|(id, outbound)| (id, connection(outbound)))
            .into()
    }

    #[test]
    fn status_lists_every_member() {
        let status = status(&raft(), false);
        assert!(status.quorum && status.leader == Some(MemberId(1).to_string()));
        let lines: Vec<_> = status
            .members
            .iter()
            .map(|member| {
                (&member.id[15..], member.role.clone(), member.reachable, member.last_contact_ms, member.lag)
            })
            .collect();
        assert_eq!(
            lines,
            [
                ("4", Known(MemberRole::Learner), false, None, None),
                ("1", Known(MemberRole::Voter), true, Some(0), Some(0)),
                ("2", Known(MemberRole::Voter), true, Some(400), Some(10)),
                ("3", Known(MemberRole::Voter), false, Some(10_000), Some(10)),
                ("5", Known(MemberRole::Replica), false, None, None),
            ]
        );
        let b = &status.members[2];
        assert_eq!((b.enforced_revision, b.revision), (Some(39), Some(40)));
        let failures: Vec<_> = status.members.iter().map(|member| member.failure.as_deref()).collect();
        let unreachable = "at 10.0.0.3:2380: timed out";
        let rejected = "at 10.0.0.5:2380: another cluster";
        assert_eq!(failures, [None, None, None, Some(unreachable), Some(rejected)]);
        let alarm = format!("no connection to member 0000000000000005 (e) {rejected}");
        assert_eq!(status.alarms, ["the disk is slow", &alarm], "an unreachable member is not an alarm");
    }

    #[test]
    fn wrong_address_is_an_alarm_that_names_the_setting() {
        let alarms = |own: &str, connections: &BTreeMap<u64, PeerConnections>| {
            let peer = vec![own.to_owned()];
            let records = [MemberRecord { peer, ..record(1, "a") }, record(2, "b"), record(3, "c")];
            status_with(&raft(), false, &records, connections).alarms[1..].join("; ")
        };
        let mut connections = connections();
        connections.remove(&5);
        assert_eq!(alarms("10.0.0.1:2380", &connections), "");
        let loopback = alarms("127.0.0.1:2380", &connections);
        assert!(loopback.contains("(a) has only the address 127.0.0.1:2380"), "{loopback}");
        // Member 3 runs, but this member cannot connect to it.
        connections.get_mut(&3).expect("a connection").inbound = true;
        let unreachable = alarms("10.0.0.1:2380", &connections);
        assert!(unreachable.contains("(c) at 10.0.0.3:2380: timed out; if that"), "{unreachable}");
        for alarm in [loopback, unreachable] {
            assert!(alarm.ends_with("with --advertise-address"), "{alarm}");
        }
    }

    #[test]
    fn texts_have_no_terms_of_raft() {
        let alone = Status { voters: vec![1], learners: Vec::new(), peers: BTreeMap::new(), ..raft() };
        let records = [record(1, "a"), record(2, "b")];
        let hosts = BTreeMap::new();
        let connections = BTreeMap::new();

        let usual = inputs(&alone, &records, &hosts, &connections);
        let status = StatusInputs { policy_revision: 42, feature_level: u32::MAX, ..usual }.status();
        let texts = Message::join([status.alarm_parts, status.note_parts].concat(), "\n");

        assert!(texts.to_string().contains("a needs an upgrade"), "{texts}");
        for term in ["leader", "revision", "feature level"] {
            assert!(!texts.to_string().contains(term), "{term}: {texts}");
        }
    }

    #[test]
    fn status_has_the_documented_form() {
        let text = serde_json::to_value(status(&raft(), false)).expect("JSON");
        assert_eq!(text["members"][2]["certificateExpires"], "2027-02-18T12:00:00Z");
        assert_eq!(text["members"][2]["role"], "voter");
        assert_eq!(text["members"][2]["enforcement"], "Enforcing");
        assert_eq!(text["autopilot"]["replaceAfterSeconds"], 600);
        assert_eq!(text["node"], "0000000000000001");
    }

    #[test]
    fn status_reports_a_lost_quorum_and_a_removed_member() {
        let lost = status(&Status { leader: None, quorum_contact: 500, ..raft() }, false);
        assert!(!lost.quorum);
        let removed = status(&raft(), true);
        assert!(!removed.quorum && removed.leader.is_none());
        assert_eq!(
            (lost.alarms, removed.alarms.len()),
            (status(&raft(), false).alarms, 1),
            "a removed member reports no connections"
        );
        assert_eq!(
            removed.members.iter().find(|member| member.name == "a").expect("own").role,
            MemberRole::Removed
        );
    }
}
