//! Reads the policy at one revision, together with the members and their addresses, and prepares it for the evaluator.
//!
//! A [`CachedPolicy`] holds the [`PreparedPolicy`] and the records from which it was made. The next copy compares its records with these,
//! so it decodes and prepares only the objects that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::{KINDS, Member, PreparedPolicy};
use appliance_cluster::clock;
use appliance_cluster::records::host_network::NetworkRecord;
use appliance_cluster::records::{self, ADDRESSES, MEMBERS, MemberRecord, NETWORKS, reported_addresses};
use appliance_resources::expiry::Time;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::{Kind, ReportedAddresses, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Record, Revision};
use time::OffsetDateTime;

use crate::bans::{self, Bans};
use crate::parallel::in_parts;
use crate::stored;

/// The records about the hosts.
const HOST_PREFIXES: [&str; 3] = [MEMBERS, ADDRESSES, NETWORKS];

/// The policy and its tests at one revision, with the records behind them. The default is the policy of an empty store.
#[derive(Default)]
pub struct CachedPolicy {
    pub revision: Revision,
    /// The input of the evaluator. Revisions with the same policy share it.
    pub policy: Arc<PreparedPolicy>,
    /// The stored objects.
    pub records: Records,
    /// The records of the members, of their addresses and of their networks.
    hosts: Vec<Record>,
    /// [`Reader::restores`] at the time when the records were read.
    pub(super) restores: u64,
    /// Whether this copy has all objects of its revision and no others. The copy of one host does not.
    is_complete: bool,
    /// The last change for which the PolicyTests ran, and the policy after it. That change is often stored next, and is then not prepared
    /// again.
    last_change: Mutex<Option<(Changes, Arc<PreparedPolicy>)>>,
}

/// The records of the objects, by key. Copies share the keys.
pub type Records = BTreeMap<Arc<ResourceKey>, Record>;

impl CachedPolicy {
    /// Reads the current state. Objects that are the same as in an `earlier` state are not prepared again.
    pub(crate) fn read(reader: &Reader, bans: &Bans, earlier: &CachedPolicy) -> Result<CachedPolicy, Fatal> {
        if let Some(next) = earlier.with_recent_events(reader) {
            return Ok(next);
        }

        let restores = reader.restores();
        let (revision, records) =
            bans.list_others(reader, &prefixes(), |key| earlier.reusable(key, restores))?;
        Ok(CachedPolicy {
            restores,
            is_complete: true,
            ..CachedPolicy::new(revision, records, earlier, now(reader))
        })
    }

    /// The record that this copy has for a key. `restores` is the current [`Reader::restores`]: after a snapshot has replaced the store, no
    /// record of this copy can be reused.
    pub(super) fn reusable(&self, key: &Key, restores: u64) -> Option<&Record> {
        if self.restores != restores {
            return None;
        }
        self.records.get(&object_key(key)?)
    }

    /// Whether a snapshot has replaced the store since this copy was read. The same revision may have other objects now.
    pub(super) fn is_before_restore(&self, reader: &Reader) -> bool {
        self.restores != reader.restores()
    }

    /// Whether the store still has the same objects of a kind as this copy. If the recent events do not show that, the result is false.
    pub(crate) fn has_current(&self, reader: &Reader, kind: Kind) -> bool {
        let Some((_, events)) = reader.recent_events(self.revision) else { return false };
        let prefix = stored::prefix(kind);

        self.is_complete
            && !self.is_before_restore(reader)
            && !events.iter().any(|event| event.key.starts_with(&prefix))
    }

    /// Calculates the current state from this one and the recent events of the store, which is faster than a list of all objects. `None` if
    /// that is not possible, or if a record about the hosts has changed.
    fn with_recent_events(&self, reader: &Reader) -> Option<CachedPolicy> {
        let (revision, events) = reader.recent_events(self.revision)?;
        if !self.is_complete
            || self.is_before_restore(reader)
            || events.iter().any(|event| is_of_host(&event.key))
        {
            return None;
        }

        // The last event of each object counts. A ban is left out, like a deleted object.
        let mut latest = BTreeMap::new();
        for event in &events {
            let record = event
                .after
                .as_ref()
                .filter(|record| bans::records::decode(&record.key, &record.value).is_none());
            latest.extend(object_key(&event.key).map(|key| (key, record)));
        }
        latest.retain(|key, record| self.records.get(key) != *record);

        let mut records = self.records.clone();
        for (key, record) in &latest {
            match record {
                Some(record) => records.insert(Arc::new(key.clone()), Record::clone(record)),
                None => records.remove(key),
            };
        }

        let changes = decode_changes(&Vec::from_iter(latest.iter().map(|(key, record)| (key, *record))));
        let policy = at_time(self.policy_with(changes), now(reader));
        let hosts = self.hosts.clone();
        Some(CachedPolicy {
            revision,
            policy,
            records,
            hosts,
            restores: self.restores,
            is_complete: true,
            last_change: Mutex::default(),
        })
    }

    /// Prepares the records of a revision. It ignores those that have no effect on packets.
    pub fn new(revision: Revision, all: Vec<Record>, earlier: &CachedPolicy, now: Time) -> CachedPolicy {
        let mut hosts = Vec::new();
        let mut objects = Vec::new();
        for record in all {
            if let Some(key) = object_key(&record.key) {
                objects.push((Arc::new(key), record));
            } else if is_of_host(&record.key) {
                hosts.push(record);
            }
        }
        hosts.sort_by(|one, other| one.key.cmp(&other.key));
        let records = Records::from_iter(objects);

        let policy = if earlier.hosts != hosts {
            let (reported, members) = decode_hosts(&hosts);
            let changes = changes(&earlier.records, &records, Some(Kind::HostEndpoint));
            Arc::new(earlier.policy.with_hosts(&reported, members, changes))
        } else {
            earlier.policy_with(changes(&earlier.records, &records, None))
        };
        let policy = at_time(policy, now);
        CachedPolicy {
            revision,
            policy,
            records,
            hosts,
            restores: earlier.restores,
            is_complete: false,
            last_change: Mutex::default(),
        }
    }

    /// The same state with the stored bans of these addresses. The call blocks.
    pub fn with_bans(
        self: Arc<Self>,
        reader: &Reader,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) -> Result<Arc<CachedPolicy>, Fatal> {
        let bans = bans::records::of_addresses(reader, addresses)?;
        if bans.is_empty() {
            return Ok(self);
        }
        Ok(Arc::new(CachedPolicy::new(self.revision, [self.list(), bans].concat(), &self, now(reader))))
    }

    /// All records of this state.
    pub fn list(&self) -> Vec<Record> {
        self.records.values().chain(&self.hosts).cloned().collect()
    }

    /// The same state with changes that are not stored.
    pub fn with_changes(&self, changes: Changes) -> CachedPolicy {
        let mut records = self.records.clone();
        for key in changes.keys() {
            records.remove(key);
        }

        self.derived(self.policy.with_changes(changes), records)
    }

    /// The same objects with a policy that knows more about the hosts.
    pub fn with_policy(&self, policy: PreparedPolicy) -> CachedPolicy {
        self.derived(policy, self.records.clone())
    }

    /// A copy at the same revision with another policy. It is not complete, so no later copy starts from it with events alone.
    fn derived(&self, policy: PreparedPolicy, records: Records) -> CachedPolicy {
        CachedPolicy {
            revision: self.revision,
            policy: Arc::new(policy),
            records,
            hosts: self.hosts.clone(),
            restores: self.restores,
            is_complete: false,
            last_change: Mutex::default(),
        }
    }

    /// The same state, in which a node listens on these ports, whatever its record says.
    pub fn with_cluster_ports(self: Arc<Self>, node: &str, ports: &BTreeSet<u16>) -> Arc<CachedPolicy> {
        let Some(policy) = self.policy.with_cluster_ports(node, ports) else { return self };

        Arc::new(CachedPolicy { policy: Arc::new(policy), ..self.with_changes(Changes::new()) })
    }

    /// Prepares the policy after a proposed write, and remembers it in case the write is stored.
    pub(crate) fn policy_after(&self, changes: Changes) -> Arc<PreparedPolicy> {
        let policy = Arc::new(self.policy.with_changes(changes.clone()));
        *self.last_change.lock().unwrap_or_else(PoisonError::into_inner) = Some((changes, policy.clone()));
        policy
    }

    /// The policy after stored changes.
    fn policy_with(&self, changes: Changes) -> Arc<PreparedPolicy> {
        if changes.is_empty() {
            return Arc::clone(&self.policy);
        }
        self.remembered_policy(&changes).unwrap_or_else(|| Arc::new(self.policy.with_changes(changes)))
    }

    /// The policy that [`CachedPolicy::policy_after`] has remembered, if it was for these changes.
    fn remembered_policy(&self, changes: &Changes) -> Option<Arc<PreparedPolicy>> {
        let last = self.last_change.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref().filter(|(tried, _)| tried == changes).map(|(_, policy)| policy.clone())
    }
}

/// The policy with the timed rules and blocks that are in force at `now`.
fn at_time(policy: Arc<PreparedPolicy>, now: Time) -> Arc<PreparedPolicy> {
    policy.at(now).map_or(policy, Arc::new)
}

fn is_of_host(key: &Key) -> bool {
    HOST_PREFIXES.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()))
}

/// The time for rules and blocks that expire.
pub fn now(reader: &Reader) -> Time {
    clock::for_expiry(reader, OffsetDateTime::now_utc()).into()
}

/// The kinds that decide about packets, and the tests.
pub(crate) fn kinds() -> impl Iterator<Item = Kind> {
    KINDS.into_iter().chain([Kind::PolicyTest])
}

/// The prefixes of all records that [`CachedPolicy`] needs.
pub fn prefixes() -> Vec<Key> {
    let objects = kinds().map(|kind| Key::from(ResourceKey::prefix(kind, None)));
    objects.chain(HOST_PREFIXES.map(Key::from)).collect()
}

/// The object with this key, if it has one of the [`kinds`].
pub fn object_key(key: &Key) -> Option<ResourceKey> {
    ResourceKey::parse(key.as_str()?).filter(|key| kinds().any(|kind| kind == key.kind))
}

/// Decodes the objects that differ between `before` and `after`. Objects of the kind `always_changed` count as different in any case.
fn changes(before: &Records, after: &Records, always_changed: Option<Kind>) -> Changes {
    // Both maps are sorted, so one pass finds the differences without a search for each key.
    let mut earlier = before.iter().peekable();
    let mut deleted = Vec::new();
    let mut written = Vec::new();
    for (key, record) in after {
        while let Some(only_before) = earlier.next_if(|(other, _)| *other < key) {
            deleted.push(only_before);
        }

        let same_key = earlier.next_if(|(other, _)| *other == key);
        if Some(key.kind) == always_changed || same_key.is_none_or(|(_, stored)| stored != record) {
            written.push((&**key, Some(record)));
        }
    }

    let deleted = deleted.into_iter().chain(earlier).map(|(key, _)| (&**key, None));
    decode_changes(&Vec::from_iter(deleted.chain(written)))
}

/// Decodes changed records on several threads. An unreadable object counts as deleted, because it has no effect on the hosts either.
fn decode_changes(changed: &[(&ResourceKey, Option<&Record>)]) -> Changes {
    let decode = |&(key, record): &(&ResourceKey, Option<&Record>)| {
        (key.clone(), record.and_then(|record| stored::decode(key, &record.value).ok()))
    };

    let decoded = in_parts(changed.len(), |part| changed[part].iter().map(decode).collect::<Vec<_>>());
    decoded.into_iter().flatten().collect()
}

/// Decodes the records under [`HOST_PREFIXES`] into the addresses of the hosts, and the members with their networks.
fn decode_hosts(host_records: &[Record]) -> (ReportedAddresses, Vec<Member>) {
    let mut members = Vec::new();
    let mut reported = ReportedAddresses::default();
    let mut networks = BTreeMap::new();
    for Record { key, value, .. } in host_records {
        if let Some(node) = reported_addresses::node_of(key) {
            reported.set(node, reported_addresses::decode(key, value));
        } else if let Some(node) = key.as_str().and_then(|key| key.strip_prefix(NETWORKS)) {
            networks.insert(node, records::decode::<NetworkRecord>(value).unwrap_or_default());
        } else {
            members.extend(records::decode::<MemberRecord>(value));
        }
    }

    let mut converted = convert_members(&members);
    for (member, stored) in converted.iter_mut().zip(&members) {
        let mut record = networks.remove(&*member.name).unwrap_or_default();
        member.real_interfaces = std::mem::take(&mut record.interfaces);
        member.network = record.into_network();
        member.visibility = stored.visibility(&member.network);
    }
    (reported, converted)
}

/// Converts the records of the members for the evaluator, and adds the connections of the cluster, which no policy can close. An address
/// that a restricted member advertises is only its claim, so it counts only if the member has connected from it.
fn convert_members(members: &[MemberRecord]) -> Vec<Member> {
    let trusted = members.iter().filter(|member| !member.restricted);
    let mut common =
        AlwaysOpen::for_node(BTreeSet::new(), trusted.flat_map(MemberRecord::socket_addresses).collect());
    Arc::make_mut(&mut common.sources).extend(members.iter().flat_map(|member| &member.seen));

    let host = |member: &MemberRecord| Member {
        name: member.name.clone(),
        addresses: member
            .socket_addresses()
            .map(|address| address.ip())
            .filter(|address| !address.is_loopback() && (!member.restricted || member.seen.contains(address)))
            .collect(),
        is_restricted: member.restricted,
        always_open: AlwaysOpen {
            inbound: member.open_ports(),
            advertised: member.socket_addresses().map(|address| address.ip()).collect(),
            ..common.clone()
        },
        ..Member::default()
    };
    members.iter().map(host).collect()
}

#[cfg(test)]
mod tests {
    use appliance_analysis::tracer::Question;
    use appliance_resources::rule::verdict::Verdict;
    use serde_json::{Value, json};

    use super::*;

    fn record(key: Key, value: &Value) -> Record {
        let value = value.to_string().into_bytes().into();
        Record { key, value, create_revision: Revision::FIRST, mod_revision: Revision::FIRST, version: 1 }
    }

    fn object(kind: Kind, spec: &Value) -> Record {
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": {"name": "a"}, "spec": spec});
        record(Key::from(ResourceKey::global(kind, "a").path()), &object)
    }

    #[test]
    fn unchanged_policy_follows_the_reported_addresses() {
        let to_endpoints = json!({"ingress": [{"action": "Allow", "destination": {"selector": "all()"}}]});
        let mut prepared = CachedPolicy::default();
        for address in ["10.0.0.1", "10.0.0.2"] {
            let records = vec![
                object(Kind::HostEndpoint, &json!({"node": "n1", "interfaceName": "eth0"})),
                object(Kind::GlobalNetworkPolicy, &to_endpoints),
                record(reported_addresses::key("n1"), &json!({"interfaces": {"eth0": [address]}})),
            ];
            prepared = CachedPolicy::new(Revision::FIRST, records, &prepared, Time(0));
            let answer = prepared
                .policy
                .answer(&Question::new("192.0.2.1", &format!("{address}:80")).unwrap())
                .unwrap();
            assert_eq!((answer.verdict, answer.halves.len()), (Some(Verdict::Allow), 1), "{address}");
        }
    }
}
