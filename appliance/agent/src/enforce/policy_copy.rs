//! A copy of the policy that outlasts its store. When a join, a restore or a recovery replaces the store, the history guard compares this
//! copy with the new policy, to find out whether the new one would open the host or close SSH.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};
use std::sync::Arc;

use appliance_analysis::openings::{Opening, PolicyOfHost, narrows_ssh, openings};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_cluster::host;
use appliance_cluster::records::{ADDRESSES, MEMBERS, NETWORKS};
use appliance_dataplane::Update;
use appliance_registry::bans::{self, Bans};
use appliance_registry::policy_cache::prepared::CachedPolicy;
use appliance_registry::stored;
use appliance_resources::KeptProtection;
use appliance_resources::blocks::ban::Ban;
use appliance_resources::expiry::Time;
use appliance_resources::network::HostNetwork;
use appliance_storage::{Fatal, Key, Reader, Record, Revision};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::stored_history::endpoint_key;

/// The records that decide about the packets of a host.
#[derive(Default)]
pub struct PolicyCopy {
    /// The name of the host in these records.
    pub node: String,
    pub records: Vec<Record>,
    /// The bans are not among the records, which would need ten times the memory.
    pub bans: Vec<Ban>,
}

/// What a comparison of two copies looks for.
#[derive(Clone, Copy)]
pub struct Checks {
    /// Connections that only the later policy admits.
    pub openings: bool,
    /// Clients that lose SSH.
    pub ssh: bool,
}

/// The first reason that a comparison has found against the later policy.
pub enum Comparison {
    Opens(BTreeSet<Opening>),
    ClosesSsh,
    Harmless,
}

impl Comparison {
    /// Compares two policies of this host, for the history guard and for the plans that predict it. The call blocks.
    pub fn new(
        before: PolicyOfHost<'_>,
        after: PolicyOfHost<'_>,
        network: &HostNetwork,
        now: Time,
        checks: Checks,
    ) -> Comparison {
        let found = if checks.openings { openings(before, after, network, now) } else { BTreeSet::new() };

        if !found.is_empty() {
            Comparison::Opens(found)
        } else if checks.ssh && narrows_ssh(before, after, network, now, host::ssh_ports) {
            Comparison::ClosesSsh
        } else {
            Comparison::Harmless
        }
    }

    /// The result if the policies cannot be compared.
    pub(super) fn unknown() -> Comparison {
        Comparison::Opens([Opening::Unknown].into())
    }
}

/// One line of a written copy.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Line {
    Record(String, String),
    Ban(IpNet, Option<u64>),
    /// The name of the host comes last, and so shows that the copy is complete.
    Node(String),
}

impl PolicyCopy {
    /// Copies the policy in the store. The call blocks.
    pub fn of_store(node: &str, reader: &Reader, index: &Bans) -> Result<PolicyCopy, Fatal> {
        let mut bans = Vec::new();
        let (_, records) = list(reader, index, |_, ban| bans.push(ban))?;

        Ok(PolicyCopy { node: node.to_owned(), records, bans })
    }

    /// Like `of_store`, but also with the members and their networks, which a plan needs and the guard does not.
    pub fn of_cluster(node: &str, reader: &Reader, index: &Bans) -> Result<PolicyCopy, Fatal> {
        let mut copy = PolicyCopy::of_store(node, reader, index)?;
        copy.records.extend(reader.list_several(&[MEMBERS, NETWORKS].map(Key::from))?.1);

        Ok(copy)
    }

    /// Copies the policy that the syncer has listed.
    pub(super) fn of_list(node: &str, records: &[Record], bans: &[Update]) -> PolicyCopy {
        let bans = bans.iter().filter_map(|update| match update {
            Update::Ban { ban, .. } => Some(*ban),
            _ => None,
        });
        PolicyCopy { node: node.to_owned(), records: records.to_vec(), bans: bans.collect() }
    }

    /// Builds a copy from records among which are those of the bans, as in a snapshot.
    pub fn of_records(node: &str, all: Vec<Record>) -> PolicyCopy {
        let mut copy = PolicyCopy { node: node.to_owned(), ..PolicyCopy::default() };
        for record in all {
            match bans::records::decode(&record.key, &record.value) {
                Some(ban) => copy.bans.push(ban),
                None => copy.records.push(record),
            }
        }
        copy
    }

    /// Adds a record, or replaces the one with its key.
    pub fn set(&mut self, key: Key, value: Vec<u8>) {
        self.records.retain(|record| record.key != key);
        self.records.push(record(key, value));
    }

    /// Whether these records have the endpoint that has protected the host so far.
    pub fn has_endpoint_of(&self, protection: Option<&KeptProtection>) -> bool {
        let Some(kept) = protection else { return false };
        let key = endpoint_key(&kept.endpoint);

        self.records.iter().any(|record| record.key == key)
    }

    /// Decodes the records into the policy at the time `now`. The call blocks.
    pub fn prepare(&self, now: Time) -> Arc<PreparedPolicy> {
        CachedPolicy::new(Revision::ZERO, self.records.clone(), &CachedPolicy::default(), now).policy
    }

    /// Adds the bans and the host name of this copy to `prepared`, which is the result of `prepare`, perhaps with further changes.
    pub fn of_host<'a>(&'a self, prepared: &'a PreparedPolicy) -> PolicyOfHost<'a> {
        PolicyOfHost { prepared, bans: &self.bans, node: &self.node }
    }

    /// What would happen to this host if it enforced `next` instead. The call blocks.
    pub(super) fn compare(&self, next: &PolicyCopy, now: Time, checks: Checks) -> Comparison {
        let network = match appliance_host::network::read() {
            Ok(network) => network,
            Err(_) if checks.openings => return Comparison::unknown(),
            Err(_) => HostNetwork::default(),
        };

        let earlier = self.prepare(now);
        let later = next.prepare(now);
        Comparison::new(self.of_host(&earlier), next.of_host(&later), &network, now, checks)
    }

    /// Writes the copy as lines of JSON.
    pub fn write(self, mut out: impl Write) -> io::Result<()> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let records = self
            .records
            .into_iter()
            .map(|record| Line::Record(text(record.key.as_bytes()), text(&record.value)));
        let bans = self.bans.into_iter().map(|ban| Line::Ban(ban.net, ban.end.map(|end| end.0)));

        for line in records.chain(bans).chain([Line::Node(self.node)]) {
            serde_json::to_writer(&mut out, &line)?;
            writeln!(out)?;
        }
        Ok(())
    }

    /// `None` if the copy is damaged or incomplete.
    pub fn read(input: impl BufRead) -> Option<PolicyCopy> {
        let mut copy = PolicyCopy::default();
        for line in input.lines() {
            match serde_json::from_str(&line.ok()?).ok()? {
                Line::Record(key, value) => copy.records.push(record(Key::from(key), value.into_bytes())),
                Line::Ban(net, end) => copy.bans.push(Ban { net, end: end.map(Time) }),
                Line::Node(node) => return Some(PolicyCopy { node, ..copy }),
            }
        }
        None
    }
}

/// A record with arbitrary revisions, because a copy keeps none.
fn record(key: Key, value: Vec<u8>) -> Record {
    Record {
        key,
        value: value.into(),
        create_revision: Revision::FIRST,
        mod_revision: Revision::FIRST,
        version: 1,
    }
}

/// Lists the policy in the store. Each ban goes to `on_ban` with its name. The addresses and the bans can be newer than the revision.
pub(super) fn list(
    reader: &Reader,
    index: &Bans,
    on_ban: impl FnMut(&str, Ban),
) -> Result<(Revision, Vec<Record>), Fatal> {
    let prefixes = stored::enforced_prefixes();
    let cannot_be_ban = |key: &Key| !bans::records::has_owner(key);
    let (revision, mut records) = reader.list_again(&prefixes, cannot_be_ban, |_| None)?;
    records.extend(reader.list(&Key::from(ADDRESSES))?.1);

    // Commands need the index of the bans too. Taking the bans from it avoids a second read of all their records. The index
    // returns the keys of the records that it has not passed on as bans.
    for key in index.list(reader, on_ban)?.iter() {
        records.extend(reader.get(key)?);
    }
    Ok((revision, records))
}

#[test]
fn copy_is_read_completely_or_not_at_all() {
    let written = "{\"record\":[\"/key\",\"{}\"]}\n{\"ban\":[\"192.0.2.1/32\",7]}\n{\"node\":\"h1\"}\n";

    let mut again = Vec::new();
    PolicyCopy::read(written.as_bytes()).unwrap().write(&mut again).unwrap();
    assert_eq!(again, written.as_bytes());

    for length in 0..written.trim_end().len() {
        assert!(PolicyCopy::read(&written.as_bytes()[..length]).is_none(), "{length} bytes");
    }
}
