//! Reads the records of all members into one summary, [`Peers`]. Every node does that after each join, so it decodes only the records that
//! have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_storage::{Fatal, Key, Reader, Record, Revision};

use crate::peers::peers_file::MemberAddresses;
use crate::records::{self, MemberId, MemberRecord, feature_level};

/// The prefixes of the records that [`Peers`] is made of.
const PREFIXES: [&str; 4] = [records::MEMBERS, records::ABSENT, records::REMOVED, records::FEATURE_LEVEL];

/// Whether a change of this record can change [`Peers`]. Most changes are the reports of hosts about their networks.
pub(super) fn concerns_peers(key: &Key) -> bool {
    PREFIXES.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()))
}

/// What the records say about the members, including this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    pub members: Vec<MemberAddresses>,
    pub removed: BTreeSet<MemberId>,
    /// Members that an operator demoted. They stay learners.
    pub demoted: BTreeSet<MemberId>,
    /// Members that are restricted. Their addresses in `members` are only their own claims.
    pub restricted: BTreeSet<MemberId>,
    /// The addresses from which the connections of members have come, and those of hosts that may return after a recovery.
    pub seen: BTreeMap<MemberId, Vec<IpAddr>>,
    /// The feature level of the cluster.
    pub feature_level: u32,
    /// Members that do not support this level.
    pub too_old: BTreeSet<MemberId>,
}

impl Peers {
    /// The members to which others connect.
    pub(super) fn trusted(&self) -> impl Iterator<Item = &MemberAddresses> {
        self.members.iter().filter(|member| !self.restricted.contains(&member.id))
    }
}

/// The decoded members of the last read, which the next read reuses.
#[derive(Default)]
pub(super) struct PeerRecords {
    members: BTreeMap<Key, Member>,
    /// [`Reader::restores`] at the time of that list.
    restores: u64,
}

/// What [`Peers`] needs of the record of a member.
struct Member {
    record: Record,
    addresses: MemberAddresses,
    demoted: bool,
    restricted: bool,
    seen: Vec<IpAddr>,
    level: u32,
}

impl PeerRecords {
    pub(super) fn read(&mut self, reader: &Reader) -> Result<(Revision, Peers), Fatal> {
        // After a restore, a record can have the same revision and another value.
        let restores = reader.restores();
        if restores != self.restores {
            *self = PeerRecords { members: BTreeMap::new(), restores };
        }

        let (revision, found) = reader.list_again(
            &PREFIXES.map(Key::from),
            |_| true,
            |key| Some(&self.members.get(key)?.record),
        )?;
        Ok((revision, self.decode(&found)))
    }

    /// Skips records that this version cannot read.
    fn decode(&mut self, found: &[Record]) -> Peers {
        let (members, removed) = (Key::from(records::MEMBERS), Key::from(records::REMOVED));
        let mut peers = Peers::default();
        let mut earlier = std::mem::take(&mut self.members);

        for record in found {
            if record.key.starts_with(&members) {
                let known = earlier
                    .remove(&record.key)
                    .filter(|known| known.record.mod_revision == record.mod_revision);
                let Some(member) = known.or_else(|| Member::decode(record)) else { continue };
                let id = member.addresses.id;
                peers.members.push(member.addresses.clone());
                if member.demoted {
                    peers.demoted.insert(id);
                }
                if member.restricted {
                    peers.restricted.insert(id);
                }
                if !member.seen.is_empty() {
                    peers.seen.insert(id, member.seen.clone());
                }
                self.members.insert(record.key.clone(), member);
            } else if record.key.starts_with(&Key::from(records::ABSENT)) {
                let Ok(host) = records::decode::<MemberRecord>(&record.value) else { continue };
                // The advertised addresses of a restricted host are only its claims.
                let advertised =
                    host.socket_addresses().filter(|_| !host.restricted).map(|address| address.ip());
                peers.seen.insert(host.id, advertised.chain(host.seen.iter().copied()).collect());
            } else if record.key.starts_with(&removed) {
                peers.removed.extend(records::id_of(&record.key).and_then(|id| id.parse::<MemberId>().ok()));
            } else if record.key.as_str() == Some(records::FEATURE_LEVEL) {
                peers.feature_level = feature_level::level_of(&record.value);
            }
        }

        let too_old = self.members.values().filter(|member| member.level < peers.feature_level);
        peers.too_old = too_old.map(|member| member.addresses.id).collect();
        peers
    }
}

impl Member {
    fn decode(record: &Record) -> Option<Member> {
        let member = records::decode::<MemberRecord>(&record.value);
        let member = member.inspect_err(|error| tracing::warn!("the record {} {error}", record.key)).ok()?;
        let addresses = MemberAddresses::from(&member);
        let level = member.feature_level;
        let MemberRecord { demoted, restricted, seen, .. } = member;
        Some(Member { record: record.clone(), addresses, demoted, restricted, seen, level })
    }
}

#[cfg(test)]
mod tests {
    use appliance_storage::{Author, Command, Op, Store, StoreOptions};
    use tempfile::TempDir;
    use time::OffsetDateTime;

    use super::*;

    /// A store whose first revision adds one member, in the log entry with this index.
    fn with_member(index: u64, restricted: bool) -> (TempDir, Store) {
        let id = "00000000000000a1".parse().unwrap();
        let member = MemberRecord { restricted, ..MemberRecord::new(id, "edge", OffsetDateTime::UNIX_EPOCH) };
        let put = Op::Put { key: records::member_key(id), value: records::encode(&member).unwrap() };
        let write = Command::Txn {
            author: Author::default(),
            compare: Vec::new(),
            then: vec![put],
            otherwise: Vec::new(),
        };

        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { ballast_bytes: 0, ..StoreOptions::default() };
        let mut store = Store::open(directory.path(), options).unwrap();
        store.apply(&[(index, Some(write))]).unwrap();
        (directory, store)
    }

    #[test]
    fn member_is_read_again_after_a_snapshot_with_another_history() {
        let (_directory, mut store) = with_member(1, false);
        let mut records = PeerRecords::default();
        let (revision, peers) = records.read(&store.reader()).unwrap();
        assert_eq!((peers.members.len(), peers.restricted.len()), (1, 0));

        let (other_directory, other) = with_member(2, true);
        let file = other_directory.path().join("copy");
        other.snapshot().unwrap().save(&file).unwrap();
        store.restore_from(&file).unwrap();

        let (next_revision, peers) = records.read(&store.reader()).unwrap();
        assert_eq!((next_revision, peers.restricted.len()), (revision, 1));
    }
}
