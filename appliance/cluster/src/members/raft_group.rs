//! A task of the leader that keeps the Raft group at its size. All other hosts are replicas, so the cost of a host does not depend on their
//! number.
//!
//! The group has five voters and two learners, which replace lost voters (`consensus::membership::autopilot`). The leader removes surplus
//! and lost learners, and adds replicas in their place. It adds only a host to which it has connected several times without a failure. It
//! also removes a *one-way* member: one that connects to the leader, but to which the leader cannot connect. A node that enters or leaves
//! the group keeps its log, its vote and its id.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use appliance_consensus::transport::PeerConnections;
use appliance_consensus::{ChangeError, GROUP_SIZE, LeaderTask, MemberChange, Pace, Status};
use appliance_resources::compact::CollectMap;
use futures_util::{StreamExt, stream};

use crate::members::cluster_handle::ClusterHandle;
use crate::members::member_list::MemberList;
use crate::records::record_store::RecordStoreError;
use crate::records::{MemberId, MemberRecord, proposal};

/// Between two passes.
const INTERVAL: Duration = Duration::from_secs(2);

/// A replica enters the group after this many successful connections in successive passes.
const PROBES: u32 = 5;

/// A host that needs longer for a connection stays a replica, because heartbeats to it would arrive late.
const PROBE_TIME_MAX: Duration = Duration::from_millis(500);

/// A member leaves the group after this many successive passes in which only its own connections work.
const ONE_WAY_PASSES: u32 = 5;

/// A leader that cannot connect to a voter hands the leadership to another voter, which tries too. If the leadership returns within this
/// time, that voter could not connect either.
const HANDOVER_MEMORY: Duration = Duration::from_secs(60);

/// Pauses before the attempts to tell a replica a new address. The last one is after the end of the replica's old connection.
const ANNOUNCE_PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_secs(10), Duration::from_secs(20)];

/// Replicas that are told a new address at the same time.
const ANNOUNCES_MAX: usize = 32;

/// A replica that the leader may add, and the number of successful connections.
type Candidate = (MemberId, u32);

/// What the leader has found in earlier passes.
#[derive(Default)]
struct Findings {
    candidate: Option<Candidate>,
    /// Replicas to which a connection failed, numbered in that order. Hosts behind NAT must not keep the others from being tried.
    failures: BTreeMap<MemberId, u32>,
    /// Successive passes in which a member had a connection to the leader, and the leader none to it.
    one_way: BTreeMap<MemberId, u32>,
    members: MemberList,
}

/// Runs on every member; only the leader does anything.
pub(crate) async fn run(cluster: ClusterHandle) {
    let task = Resize { cluster: &cluster, handed_over: None };
    cluster.records.raft().repeat_as_leader(task).await;
}

struct Resize<'a> {
    cluster: &'a ClusterHandle,
    /// When this member last gave up the leadership because it could not connect to a voter. Its next leadership needs this time.
    handed_over: Option<Instant>,
}

impl LeaderTask for Resize<'_> {
    type State = Findings;

    const PACE: Pace = Pace::Interval(INTERVAL);

    async fn step(&mut self, findings: &mut Findings) {
        if let Err(error) = run_once(self.cluster, findings, &mut self.handed_over).await {
            tracing::debug!("cannot check the size of the Raft group: {error}");
        }
    }
}

/// Connects to each replica, which learns the new address of this member from that. It may know no other member.
pub(crate) async fn announce_address(cluster: ClusterHandle) {
    let status = cluster.records.raft().status();
    let members = cluster.records.members_local().unwrap_or_default().into_iter();
    let mut replicas: Vec<u64> = members
        .filter(|member| !member.restricted)
        .map(|member| member.id.0)
        .filter(|id| !status.is_in_group(*id))
        .collect();
    let transport = &cluster.transport;
    for pause in ANNOUNCE_PAUSES {
        tokio::time::sleep(pause).await;
        let failures =
            stream::iter(replicas).map(|id| async move { transport.probe(id).await.is_none().then_some(id) });
        replicas = failures.buffer_unordered(ANNOUNCES_MAX).filter_map(std::future::ready).collect().await;
    }
}

/// One pass, which makes at most one change of the group.
async fn run_once(
    cluster: &ClusterHandle,
    findings: &mut Findings,
    handed_over: &mut Option<Instant>,
) -> Result<(), RecordStoreError> {
    let (status, records) = (cluster.records.raft().status(), findings.members.read(&cluster.records)?);
    let connections = cluster.transport.connections();
    let lost_after = cluster.replace_after.map(|after| after.as_nanos() / cluster.tick.as_nanos().max(1));
    let group = Group { status: &status, records, connections: &connections, lost_after };

    if let Some(voter) = group.unwanted_voter() {
        change(cluster, MemberChange::Demote(voter.0)).await;
        return Ok(());
    }

    // Remove a member that has been one-way for long enough, unless another voter must try it first.
    findings.one_way =
        group.one_way().map(|id| (id, findings.one_way.get(&id).unwrap_or(&0) + 1)).collect_map();
    if let Some((id, _)) = findings.one_way.iter().find(|(_, passes)| **passes >= ONE_WAY_PASSES) {
        let is_retry = handed_over.is_some_and(|at| at.elapsed() < HANDOVER_MEMORY);
        let next_leader = if is_retry { None } else { group.second_opinion(*id) };
        match next_leader {
            Some(next) => {
                tracing::info!("cannot connect to voter {id}; member {next} leads next, and tries it too");
                *handed_over = Some(Instant::now());
                if let Err(error) = cluster.records.raft().transfer_leadership(Some(next.0)).await {
                    tracing::debug!("cannot transfer the leadership: {error}");
                }
            }
            None => change(cluster, MemberChange::Remove(id.0)).await,
        }
        return Ok(());
    }

    if let Some(learner) = group.surplus_learner() {
        change(cluster, MemberChange::Remove(learner.0)).await;
        return Ok(());
    }

    // If the group has room, probe one replica in each pass, and add it after enough successes.
    findings.failures.retain(|id, _| group.record(*id).is_some());
    findings.candidate = match group.next_replica(findings.candidate, &findings.failures) {
        Some((id, PROBES)) => {
            change(cluster, MemberChange::AddLearner(id.0)).await;
            None
        }
        Some((id, probes)) => {
            let time = cluster.transport.probe(id.0).await;
            let is_fast = time.is_some_and(|time| time <= PROBE_TIME_MAX);
            if !is_fast {
                let last_number = findings.failures.values().copied().max().unwrap_or_default();
                findings.failures.insert(id, last_number.saturating_add(1));
            }
            is_fast.then_some((id, probes + 1))
        }
        None => None,
    };
    Ok(())
}

async fn change(cluster: &ClusterHandle, change: MemberChange) {
    match proposal::change_members(cluster.records.raft(), change).await {
        Ok(()) => tracing::info!("changed the Raft group: {change}"),
        Err(ChangeError::Refused { reason }) => tracing::debug!("{change} is not possible now: {reason}"),
        Err(error) => tracing::debug!("{change}: {error}"),
    }
}

/// What the leader knows about the Raft group and the other hosts.
struct Group<'a> {
    status: &'a Status,
    records: &'a [MemberRecord],
    connections: &'a BTreeMap<u64, PeerConnections>,
    /// A learner counts as lost after this many ticks without contact. `None`: never.
    lost_after: Option<u128>,
}

impl Group<'_> {
    /// A voter that must stay a replica. It becomes a learner first.
    fn unwanted_voter(&self) -> Option<MemberId> {
        let mut voters = self.status.voters.iter().map(|id| MemberId(*id));
        voters.find(|id| self.is_replica_only(*id))
    }

    /// The members that run, but to which the leader cannot connect. They receive no policy until they are replicas.
    fn one_way(&self) -> impl Iterator<Item = MemberId> {
        let is_one_way =
            |peer: &PeerConnections| (peer.inbound || peer.follows) && peer.outbound.problem().is_some();
        self.status.group().filter(move |id| self.connections.get(id).is_some_and(is_one_way)).map(MemberId)
    }

    /// The voter that should take over the leadership and try the connection, before `unreachable` is removed. This applies only if there
    /// are three voters: the fault may be the leader's, and with two voters the cluster would survive no failure.
    fn second_opinion(&self, unreachable: MemberId) -> Option<MemberId> {
        let voters = &self.status.voters;
        let is_other = |id: &MemberId| {
            Some(id.0) != self.status.leader && *id != unreachable && self.one_way().all(|other| other != *id)
        };
        let is_needed = voters.len() == 3 && voters.contains(&unreachable.0);
        if is_needed { voters.iter().map(|id| MemberId(*id)).find(is_other) } else { None }
    }

    fn is_replica_only(&self, id: MemberId) -> bool {
        self.record(id).is_some_and(MemberRecord::stays_replica)
    }

    /// A learner that becomes a replica: because its operator wants that, because there are too many, or because it is lost and
    /// a replica can take its place.
    fn surplus_learner(&self) -> Option<MemberId> {
        let learners = || self.status.learners.iter().map(|id| MemberId(*id));
        let is_lost = |id: &MemberId| {
            let silent = self.status.peers.get(&id.0).map(|peer| u128::from(peer.silent_ticks));
            self.lost_after.is_some_and(|lost_after| silent.is_some_and(|silent| silent >= lost_after))
        };
        if let Some(learner) = learners().find(|id| self.is_replica_only(*id)) {
            return Some(learner);
        }
        let lost = learners().find(is_lost);
        if self.status.group().count() > GROUP_SIZE {
            return lost.or_else(|| learners().next_back());
        }
        let lost = lost?;
        let has_replacement = self.replicas().next().is_some();
        has_replacement.then_some(lost)
    }

    /// The replica to check next, if the group is too small.
    fn next_replica(
        &self,
        candidate: Option<Candidate>,
        failures: &BTreeMap<MemberId, u32>,
    ) -> Option<Candidate> {
        if self.status.group().count() >= GROUP_SIZE {
            return None;
        }
        let is_candidate = |(id, _): &Candidate| self.replicas().any(|replica| replica == *id);
        candidate.filter(is_candidate).or_else(|| {
            // Prefer a replica that has never failed, or else the one whose failure is the oldest. Among equals, prefer one that follows
            // this leader, because it is known to run. Chance decides the rest.
            let follows = |id: &MemberId| self.connections.get(&id.0).is_some_and(|peer| peer.follows);
            let order =
                |id: &MemberId| (failures.get(id), !follows(id), getrandom::u32().unwrap_or_default());
            let mut replicas: Vec<MemberId> = self.replicas().collect();
            replicas.sort_by_cached_key(order);
            replicas.first().map(|id| (*id, 0))
        })
    }

    /// The replicas that may enter the group.
    fn replicas(&self) -> impl Iterator<Item = MemberId> {
        let is_allowed = |record: &&MemberRecord| record.may_vote() && !self.status.is_in_group(record.id.0);
        self.records.iter().filter(is_allowed).map(|record| record.id)
    }

    fn record(&self, id: MemberId) -> Option<&MemberRecord> {
        self.records.iter().find(|record| record.id == id)
    }
}

#[cfg(test)]
mod tests {
    use appliance_consensus::PeerStatus;
    use time::OffsetDateTime;

    use super::*;

    /// A group with these voters and learners in a cluster of ten hosts. `silent` has not answered for a minute.
    struct Cluster {
        status: Status,
        records: Vec<MemberRecord>,
        connections: BTreeMap<u64, PeerConnections>,
    }

    impl Cluster {
        fn new(voters: &[u64], learners: &[u64], silent: &[u64]) -> Cluster {
            let ticks = |id: &u64| if silent.contains(id) { 600 } else { 1 };
            let peer = |id: &u64| PeerStatus { silent_ticks: ticks(id), ..PeerStatus::default() };
            let peers = voters.iter().chain(learners).map(|id| (*id, peer(id))).collect();
            let (voters, learners) = (voters.to_vec(), learners.to_vec());
            let record =
                |id: u64| MemberRecord::new(MemberId(id), format!("n{id}"), OffsetDateTime::UNIX_EPOCH);
            Cluster {
                status: Status { voters, learners, peers, ..Status::default() },
                records: (1..=10).map(record).collect(),
                connections: BTreeMap::new(),
            }
        }

        fn group(&self) -> Group<'_> {
            let Cluster { status, records, connections } = self;
            Group { status, records, connections, lost_after: Some(300) }
        }

        fn surplus(&self) -> Option<u64> {
            self.group().surplus_learner().map(|id| id.0)
        }
    }

    #[test]
    fn surplus_learner_becomes_a_replica() {
        assert_eq!(Cluster::new(&[1, 2, 3, 4, 5], &[6, 7], &[]).surplus(), None);
        assert_eq!(Cluster::new(&[1, 2, 3, 4, 5], &[6, 7, 8], &[]).surplus(), Some(8));
        assert_eq!(Cluster::new(&[1, 2, 3, 4, 5], &[6, 7, 8], &[6]).surplus(), Some(6), "the lost one first");
    }

    #[test]
    fn lost_learner_is_removed_only_if_a_replica_can_replace_it() {
        let mut cluster = Cluster::new(&[1, 2, 3], &[4], &[4]);
        assert_eq!(cluster.surplus(), Some(4));
        cluster.records.truncate(4);
        assert_eq!(cluster.surplus(), None, "all hosts are in the group");
    }

    #[test]
    fn group_grows_to_its_size_with_replicas_that_may_enter_it() {
        let full = Cluster::new(&[1, 2, 3, 4, 5], &[6, 7], &[]);
        assert_eq!(full.group().next_replica(None, &BTreeMap::new()), None);

        let mut small = Cluster::new(&[1, 2, 3, 4, 5], &[6], &[]);
        small.records[6].demoted = true;
        small.records[7].replica_only = true;
        small.records[8].leaving = true;
        assert_eq!(small.group().next_replica(None, &BTreeMap::new()), Some((MemberId(10), 0)));
        small.records[6].demoted = false;
        assert_eq!(
            small.group().next_replica(Some((MemberId(7), 3)), &BTreeMap::new()),
            Some((MemberId(7), 3)),
            "it continues"
        );
        let follows = PeerConnections { follows: true, ..PeerConnections::default() };
        small.connections.insert(7, follows);
        assert_eq!(small.group().next_replica(None, &BTreeMap::new()), Some((MemberId(7), 0)), "it runs");
        let failures = BTreeMap::from([(MemberId(7), 1)]);
        assert_eq!(
            small.group().next_replica(None, &failures),
            Some((MemberId(10), 0)),
            "the other is behind NAT"
        );
    }

    #[test]
    fn host_that_must_stay_a_replica_leaves_the_group() {
        let mut cluster = Cluster::new(&[1, 2, 3], &[4, 5], &[]);
        cluster.records[4].replica_only = true;
        assert_eq!((cluster.group().unwanted_voter(), cluster.surplus()), (None, Some(5)));
        cluster.records[1].replica_only = true;
        assert_eq!(cluster.group().unwanted_voter(), Some(MemberId(2)));
    }

    #[test]
    fn one_of_three_voters_is_removed_only_after_another_leader_has_failed_too() {
        let next = |voters: &[u64], unreachable| {
            let mut cluster = Cluster::new(voters, &[6], &[]);
            cluster.status.leader = Some(1);
            cluster.group().second_opinion(MemberId(unreachable)).map(|id| id.0)
        };
        assert_eq!([next(&[1, 2, 3], 2), next(&[1, 2, 3], 3)], [Some(3), Some(2)]);
        assert_eq!([next(&[1, 2, 3], 6), next(&[1, 2, 3, 4, 5], 2), next(&[1, 2], 2)], [None; 3]);
    }
}
