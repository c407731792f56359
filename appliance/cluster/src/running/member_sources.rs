//! A task with two jobs, which both keep a ClusterAccess from cutting off a member.
//!
//! It records the addresses from which the members connect, in the field `seen` of their records. Behind NAT, these differ from the
//! advertised ones. The ClusterAccess does not apply to them, and a restricted host can report no other address as its own.
//!
//! It also notices when a member is missing. That member may have a new address, which the ClusterAccess would drop. So the kernel stops
//! applying the ClusterAccess until the member is back.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use appliance_consensus::GROUP_SIZE;
use appliance_consensus::transport::Source;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Compare, Key, Op};
use tokio::sync::watch;

use crate::members::cluster_handle::ClusterHandle;
use crate::members::lost_nodes;
use crate::peers::peer_directory::{Peers, send_if_changed};
use crate::records::record_store::{self, RecordStoreError, TxnResult, Versioned};
use crate::records::reported_addresses::{self, AddressRecord};
use crate::records::{self, MemberId, MemberRecord, author};
use crate::status::cluster_status::reachable_within;

/// Between two checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// A shorter loss of contact, as in an election, does not open the ports.
const MISSING_MIN: Duration = Duration::from_secs(3);

/// Members in one transaction.
const BATCH_MAX: usize = 256;

/// For each member, the start of the connection whose address this task has recorded last. Each connection is recorded only once, because
/// it may be older than a connection that the member has to another voter.
type Recorded = BTreeMap<u64, Instant>;

/// Runs until it is aborted.
pub(crate) async fn run(
    cluster: ClusterHandle,
    peers: watch::Receiver<Peers>,
    awaits_members: watch::Sender<bool>,
) {
    let mut recorded = Recorded::new();
    let mut missing_since: Option<Instant> = None;
    let access = Key::from(ResourceKey::prefix(Kind::ClusterAccess, None));
    let mut changes = cluster.records.reader().watch_from_now(access.clone());
    loop {
        // A replica has nothing to do without a ClusterAccess.
        if missing_since.is_none() && !cluster.records.reader().has_any(&access) {
            tokio::select! {
                () = cluster.records.raft().until_in_group() => {}
                () = changes.changed() => {}
            }
        }
        tokio::time::sleep(INTERVAL).await;

        let result = record_sources(&cluster, &mut recorded).await;
        if let Err(error) = &result {
            tracing::debug!("cannot record the addresses of members: {error}");
        }

        // During a trial the object is not stored, and the trial ends by itself.
        let is_missing = cluster.records.reader().has_any(&access)
            && (result.is_err() || misses_member(&cluster, &peers.borrow()));
        if !is_missing {
            missing_since = None;
        } else if missing_since.is_none() {
            missing_since = Some(Instant::now());
        }
        let awaits = missing_since.is_some_and(|since| since.elapsed() >= MISSING_MIN);
        if send_if_changed(&awaits_members, awaits) {
            match awaits {
                true => tracing::info!(
                    "a member is missing; until it is back, members can connect from every address"
                ),
                false => tracing::info!("the kernel applies the ClusterAccess again"),
            }
        }
    }
}

/// Whether a member is missing, and so may be trying to reach this one from a new address. Only the leader looks for missing replicas. That
/// is enough, because a replica tries all members of the Raft group.
fn misses_member(cluster: &ClusterHandle, peers: &Peers) -> bool {
    let status = cluster.records.raft().status();
    let is_silent = |id: u64| {
        let silence = status.peers.get(&id).map(|peer| cluster.tick.saturating_mul(peer.last_contact_ticks));
        id != cluster.member.0 && silence.is_none_or(|silence| silence > reachable_within(cluster.tick))
    };
    if !status.has_quorum() || (!status.is_replica && status.group().any(is_silent)) {
        return true;
    }

    if !status.is_leader() {
        return false;
    }

    lost_nodes::mark(cluster);
    let hosts = cluster.reports.hosts();
    let mut replicas = peers.members.iter().filter(|member| !status.is_in_group(member.id.0));
    // Only the ClusterAccess admits a proxy or a load balancer, so open ports would not bring such a member back for long.
    let is_relayed = |id| match cluster.records.host_local(id) {
        Ok(Some(host)) => host.value.relay.is_some() && host.value.seen.is_empty(),
        _ => false,
    };
    let is_connected = |id: MemberId| hosts.get(&id).is_some_and(|host| host.connected);

    replicas.any(|member| !is_connected(member.id) && !is_relayed(member.id))
        || cluster.records.reader().has_any(&Key::from(records::ABSENT))
}

/// Writes the source address of each new connection into the record of its member.
async fn record_sources(cluster: &ClusterHandle, recorded: &mut Recorded) -> Result<(), RecordStoreError> {
    let (store, status) = (&cluster.records, cluster.records.raft().status());
    if status.is_replica || !status.has_quorum() {
        return Ok(());
    }

    let mut connections = cluster.transport.connections();
    connections.retain(|_, peer| peer.inbound || peer.follows);
    recorded.retain(|id, _| connections.contains_key(id));
    let sources = connections.into_iter().filter_map(|(id, peer)| Some((id, peer.source?)));
    let new: Vec<_> = sources.filter(|(id, (_, since))| recorded.get(id) != Some(since)).collect();

    for batch in new.chunks(BATCH_MAX) {
        let (mut compare, mut then, mut done) = (Vec::new(), Vec::new(), Vec::new());
        for (id, (source, since)) in batch {
            let Some(member) = store.get_local::<MemberRecord>(&records::member_key(MemberId(*id)))? else {
                continue;
            };
            // Each member of the group may see another address of it.
            let limit = if status.is_in_group(*id) { GROUP_SIZE } else { 1 };
            let (seen, relay) = match *source {
                Source::Own(address) => (with_source(&member.value, address, limit), None),
                Source::Relay(address) => (member.value.seen.clone(), Some(address)),
            };
            let wanted = MemberRecord { seen, relay, ..member.value.clone() };
            add_writes(cluster, member, &wanted, &mut compare, &mut then)?;
            done.push((*id, *since));
        }
        let author = author::node(&cluster.node_name, "addresses of members");
        if then.is_empty() || store.txn(author, compare, then).await? != TxnResult::Conflict {
            recorded.extend(done);
        }
    }
    Ok(())
}

/// The field `seen` of a member after a connection from `address`. It has at most `limit` addresses of each IP version, the newest first.
/// An address that an unrestricted member advertises is not listed.
fn with_source(member: &MemberRecord, address: IpAddr, limit: usize) -> Vec<IpAddr> {
    // The members of the group connect at the same time, so their order means nothing.
    if limit > 1 && member.seen.contains(&address) {
        return member.seen.clone();
    }

    let is_advertised = !member.restricted && member.socket_addresses().any(|own| own.ip() == address);
    let (same, other): (Vec<IpAddr>, Vec<IpAddr>) =
        member.seen.iter().partition(|seen| seen.is_ipv4() == address.is_ipv4());
    let new = (!is_advertised).then_some(address);
    new.into_iter().chain(same.into_iter().take(limit - 1)).chain(other).collect()
}

/// Adds the write that changes a member's record to `wanted`. For a restricted host, this also removes each reported address from which it
/// does not connect any more, because another machine may have that address now.
fn add_writes(
    cluster: &ClusterHandle,
    member: Versioned<MemberRecord>,
    wanted: &MemberRecord,
    compare: &mut Vec<Compare>,
    then: &mut Vec<Op>,
) -> Result<(), RecordStoreError> {
    let reported =
        cluster.records.get_local::<AddressRecord>(&reported_addresses::key(&member.value.name))?;
    if member.value.restricted
        && let Some(old) = reported
    {
        let interfaces = old.value.interfaces.clone().only(&wanted.seen);
        if interfaces != old.value.interfaces {
            compare.push(old.unchanged());
            then.push(record_store::put(old.key, &AddressRecord { interfaces, ..old.value })?);
        }
    }

    if *wanted != member.value {
        compare.push(member.unchanged());
        then.push(record_store::put(member.key, wanted)?);
    }
    Ok(())
}

#[test]
fn seen_addresses_are_limited_for_each_ip_version() {
    let parse = |text: &str| -> Vec<IpAddr> {
        text.split_whitespace().map(|address| address.parse().unwrap()).collect()
    };
    for (restricted, seen, address, limit, expected) in [
        (false, "", "10.0.0.1", 1, ""),
        (true, "", "10.0.0.1", 1, "10.0.0.1"),
        (false, "192.0.2.1 fd00::1", "10.0.0.1", 1, "fd00::1"),
        (true, "fd00::1 192.0.2.1", "192.0.2.2", 1, "192.0.2.2 fd00::1"),
        (false, "192.0.2.2 192.0.2.1", "192.0.2.1", 2, "192.0.2.2 192.0.2.1"),
        (false, "192.0.2.2 192.0.2.1", "192.0.2.3", 2, "192.0.2.3 192.0.2.2"),
    ] {
        let member = MemberRecord::new(MemberId(1), "n1", time::OffsetDateTime::UNIX_EPOCH);
        let member =
            MemberRecord { restricted, seen: parse(seen), peer: vec!["10.0.0.1:2380".into()], ..member };
        assert_eq!(
            with_source(&member, address.parse().unwrap(), limit),
            parse(expected),
            "{seen} + {address}"
        );
    }
}
