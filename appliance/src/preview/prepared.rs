//! The policy of this member at one revision, and what else decides about packets: addresses and members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use appliance_resources::evaluator::{AlwaysOpen, Changes};
use appliance_resources::tracer::{KINDS, Member, Tracer};
use appliance_resources::{Kind, ReportedAddresses, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Record, Revision};

use super::parallel::in_parts;
use crate::enforce::translator;
use crate::members::records::{self, ADDRESSES, MEMBERS, MemberRecord};
use crate::members::reported_addresses;

/// The policy and its tests, prepared for many questions.
pub(crate) struct Prepared {
    pub(crate) revision: Revision,
    /// Revisions with the same policy share it.
    pub(crate) tracer: Arc<Tracer>,
    /// The stored objects.
    pub(crate) records: Records,
    /// The records of the members and of their addresses.
    hosts: Vec<Record>,
    /// The last change that was tried, and its result. It often becomes the next revision.
    last_change: Mutex<Option<(Changes, Arc<Tracer>)>>,
}

/// The records of the objects, by key.
pub(crate) type Records = BTreeMap<ResourceKey, Record>;

impl Prepared {
    /// Reads the current state. Objects that are the same as in an `earlier` state are not prepared again.
    pub(crate) fn read(reader: &Reader, earlier: Option<&Prepared>) -> Result<Prepared, Fatal> {
        let objects = kinds().map(|kind| Key::from(ResourceKey::prefix(kind, None)));
        let prefixes: Vec<Key> = objects.chain([MEMBERS, ADDRESSES].map(Key::from)).collect();
        let (revision, records) = reader.list_several(&prefixes)?;
        Ok(Prepared::new(revision, records, earlier))
    }

    /// Prepares the records of a revision. It ignores those that have no effect on packets.
    pub(crate) fn new(revision: Revision, all: Vec<Record>, earlier: Option<&Prepared>) -> Prepared {
        let (mut hosts, mut records) = (Vec::new(), Records::new());
        for record in all {
            if let Some(key) = object_key(&record.key) {
                records.insert(key, record);
            } else if [MEMBERS, ADDRESSES]
                .iter()
                .any(|prefix| record.key.as_bytes().starts_with(prefix.as_bytes()))
            {
                hosts.push(record);
            }
        }
        let tracer = match earlier.filter(|earlier| earlier.hosts == hosts) {
            Some(earlier) if earlier.records == records => earlier.tracer.clone(),
            Some(earlier) => earlier.tracer_after(changes(&earlier.records, &records)),
            None => Arc::new(without_objects(&hosts).with_changes(changes(&Records::new(), &records))),
        };
        Prepared { revision, tracer, records, hosts, last_change: Mutex::default() }
    }

    /// The same state with changes that are not stored.
    pub(crate) fn with_changes(&self, changes: Changes) -> Prepared {
        let mut records = self.records.clone();
        records.retain(|key, _| !changes.contains_key(key));
        let (tracer, hosts) = (self.tracer_after(changes), self.hosts.clone());
        Prepared { revision: self.revision, tracer, records, hosts, last_change: Mutex::default() }
    }

    /// The policy after a change.
    pub(crate) fn tracer_after(&self, changes: Changes) -> Arc<Tracer> {
        let mut last = self.last_change.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(tried, _)| *tried != changes);
        last.get_or_insert_with(|| (changes.clone(), Arc::new(self.tracer.with_changes(changes)))).1.clone()
    }
}

/// The kinds that decide about packets, and the tests.
pub(crate) fn kinds() -> impl Iterator<Item = Kind> {
    KINDS.into_iter().chain([Kind::PolicyTest])
}

/// The object with this key, if it has one of the [`kinds`].
pub(crate) fn object_key(key: &Key) -> Option<ResourceKey> {
    ResourceKey::parse(key.as_str()?).filter(|key| kinds().any(|kind| kind == key.kind))
}

fn changes(before: &Records, after: &Records) -> Changes {
    let deleted = before.keys().filter(|key| !after.contains_key(key)).map(|key| (key.clone(), None));
    let written: Vec<_> = after.iter().filter(|(key, record)| before.get(key) != Some(record)).collect();
    // An object that cannot be read has no effect on the hosts either.
    let decode =
        |&(key, record): &(&ResourceKey, &Record)| (key.clone(), translator::decode(key, &record.value).ok());
    let decoded = in_parts(written.len(), |part| written[part].iter().map(decode).collect::<Vec<_>>());
    decoded.into_iter().flatten().chain(deleted).collect()
}

fn without_objects(host_records: &[Record]) -> Tracer {
    let (mut members, mut reported) = (Vec::new(), ReportedAddresses::default());
    for Record { key, value, .. } in host_records {
        if let Some(node) = reported_addresses::node_of(key) {
            reported.set(node, reported_addresses::decode(key, value));
        } else {
            members.extend(records::decode::<MemberRecord>(value));
        }
    }
    Tracer::new(Vec::new(), &reported, hosts(&members))
}

/// The members, with the connections that their policy cannot close.
fn hosts(members: &[MemberRecord]) -> Vec<Member> {
    let parse = |addresses: &[String]| -> BTreeSet<SocketAddr> {
        addresses.iter().filter_map(|address| address.parse().ok()).collect()
    };
    let all = members.iter().flat_map(|member| [parse(&member.peer), parse(&member.api)]);
    let outbound: BTreeSet<SocketAddr> = all.flatten().collect();
    let host = |member: &MemberRecord| {
        let own: Vec<String> = member.peer.iter().chain(&member.api).cloned().collect();
        let ports = own.iter().filter_map(|address| address.rsplit_once(':')?.1.parse().ok());
        let addresses: BTreeSet<IpAddr> = parse(&own).iter().map(SocketAddr::ip).collect();
        Member {
            name: member.name.clone(),
            addresses: addresses.into_iter().filter(|address| !address.is_loopback()).collect(),
            always_open: AlwaysOpen::for_node(ports.collect(), outbound.clone()),
        }
    };
    members.iter().map(host).collect()
}
