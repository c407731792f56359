//! An index in memory with the revision and the end time of each stored ban. It is built at its first use, and each later use first reads
//! the changes since the previous one.
//!
//! A ban is a GlobalNetworkSet whose name contains its address and its *owner*, the program that has added it:
//! `block-203.0.113.7.abe067-fail2ban-web1-sshd`. A set with such a name is not a ban if it blocks a whole network, or if a user has edited
//! it. The index calls these sets the *others*, and keeps their keys so that callers can treat them as ordinary policy.
//!
//! Commands search the index, and enforcement takes the bans from it after a start. So an error here can unblock an address.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use appliance_resources::Message;
use appliance_resources::blocks::ban::Ban;
use appliance_resources::expiry::Time;
use appliance_resources::{Kind, Status};
use appliance_storage::{Fatal, Key, Op, Reader, Record, Revision};
use ipnet::IpNet;

use super::records::{decode, has_owner, name, net_in_key};
use crate::changed_keys::{Position, changed_keys};
use crate::error::ApiError;
use crate::parallel::in_parts;

/// Upper limit for the bans of a cluster. Each costs memory on every host.
const BANS_MAX: usize = 250_000;

/// The end of a permanent ban. An `Option` would make each entry larger.
const NEVER: Time = Time(u64::MAX);

/// A handle to the index. Clones share it. The first call reads all bans, so it can block for a second.
#[derive(Clone, Default)]
pub struct Bans(Arc<Mutex<Index>>);

#[derive(Default)]
struct Index {
    /// The index includes all changes of the store up to this position.
    position: Position,
    /// The keys share their memory with those of the store.
    bans: BTreeMap<Key, Entry>,
    /// The sets that have an owner in their name, but are no bans: networks, and what users have edited.
    others: Arc<BTreeSet<Key>>,
}

struct Entry {
    revision: Revision,
    end: Time,
}

impl Entry {
    fn ban(&self, key: &Key) -> Option<Ban> {
        Some(Ban { net: net_in_key(key)?, end: (self.end != NEVER).then_some(self.end) })
    }
}

/// The bans that have not ended.
#[derive(Default)]
pub struct InForce {
    pub count: usize,
    /// As many of these bans as the caller has asked for, the newest one first, each with the name of its set.
    pub newest: Vec<(String, Ban)>,
}

impl Bans {
    /// The sets that have an owner in their name, but are no bans.
    pub(crate) fn others(&self, reader: &Reader) -> Result<Arc<BTreeSet<Key>>, Fatal> {
        Ok(Arc::clone(&self.current(reader)?.others))
    }

    /// Calls `each` with the name of each stored ban, also of those that have ended. Returns the sets that have an owner in their
    /// name, but are no bans. Both come from one state, so that a ban which a user edits at that moment is not missing from both.
    pub fn list(
        &self,
        reader: &Reader,
        mut each: impl FnMut(&str, Ban),
    ) -> Result<Arc<BTreeSet<Key>>, Fatal> {
        let index = self.current(reader)?;
        for (key, entry) in &index.bans {
            if let (Some(name), Some(ban)) = (name(key), entry.ban(key)) {
                each(name, ban);
            }
        }
        Ok(Arc::clone(&index.others))
    }

    /// Reads the latest changes, unless another thread uses the index. Otherwise a node that gets no commands would keep the
    /// memory of deleted bans.
    pub fn refresh(&self, reader: &Reader) -> Result<(), Fatal> {
        let Ok(mut index) = self.0.try_lock() else { return Ok(()) };
        index.update(reader)
    }

    /// Like [`changed_keys`], but without the bans, which are too many for each caller to read. A changed key that is in `known` is always
    /// returned, because the caller must notice if that set has become a ban.
    pub(crate) fn changed_others<T>(
        &self,
        reader: &Reader,
        kinds: &[Kind],
        after: Position,
        known: &BTreeMap<Key, T>,
    ) -> Result<(Position, BTreeSet<Key>), Fatal> {
        let (position, mut keys) = changed_keys(reader, kinds, after, known.keys());
        if keys.iter().any(has_owner) {
            let others = self.others(reader)?;
            keys.retain(|key| !has_owner(key) || others.contains(key) || known.contains_key(key));
        }
        Ok((position, keys))
    }

    /// [`Reader::list_again`] for all records but bans.
    pub(crate) fn list_others<'a>(
        &self,
        reader: &Reader,
        prefixes: &[Key],
        known: impl Fn(&Key) -> Option<&'a Record>,
    ) -> Result<(Revision, Vec<Record>), Fatal> {
        loop {
            let others = self.others(reader)?;
            let listed =
                reader.list_again(prefixes, |key| !has_owner(key) || others.contains(key), &known)?;
            // The list is newer than the index, so it could lack a set that was written in between.
            if self.current(reader)?.others.is_subset(&others) {
                return Ok(listed);
            }
        }
    }

    /// The keys of at most `limit` bans whose address is wanted.
    pub(crate) fn find(
        &self,
        reader: &Reader,
        is_wanted: &dyn Fn(&IpNet) -> bool,
        limit: usize,
    ) -> Result<Vec<Key>, Fatal> {
        let index = self.current(reader)?;
        let wanted = index.bans.keys().filter(|key| net_in_key(key).is_some_and(|net| is_wanted(&net)));
        Ok(wanted.take(limit).cloned().collect())
    }

    /// Counts the bans that have not ended, and lists the newest `limit` of them. Bans with a key in `replaced` are left out.
    pub fn in_force(
        &self,
        reader: &Reader,
        now: Time,
        replaced: &BTreeSet<Key>,
        limit: usize,
    ) -> Result<InForce, Fatal> {
        let index = self.current(reader)?;
        let mut bans: Vec<_> =
            index.bans.iter().filter(|(key, entry)| now < entry.end && !replaced.contains(key)).collect();
        bans.sort_unstable_by_key(|(key, entry)| (Reverse(entry.revision), *key));

        let newest = bans
            .iter()
            .take(limit)
            .filter_map(|(key, entry)| Some((name(key)?.to_owned(), entry.ban(key)?)))
            .collect();
        Ok(InForce { count: bans.len(), newest })
    }

    /// The bans that have ended, with their revisions.
    pub(crate) fn ended(&self, reader: &Reader, now: Time) -> Result<Vec<(Key, Revision)>, Fatal> {
        let index = self.current(reader)?;
        let ended = index.bans.iter().filter(|(_, entry)| entry.end <= now);
        Ok(ended.map(|(key, entry)| (key.clone(), entry.revision)).collect())
    }

    /// Refuses a write that adds bans, if the cluster would then have more than [`BANS_MAX`].
    pub(crate) fn check_limit(&self, reader: &Reader, ops: &[Op]) -> Result<(), ApiError> {
        self.check_count(reader, ops, BANS_MAX)
    }

    fn check_count(&self, reader: &Reader, ops: &[Op], limit: usize) -> Result<(), ApiError> {
        // Nearly all writes end here, without waiting for the index.
        if reader.records() + ops.len() as u64 <= limit as u64 {
            return Ok(());
        }

        let is_new = |op: &&Op| matches!(op, Op::Put { key, value } if decode(key, value).is_some() && !reader.contains(key));
        let new = ops.iter().filter(is_new).count();
        if new == 0 || self.current(reader)?.bans.len() + new <= limit {
            return Ok(());
        }

        let message = Message::from(format!("the cluster would have more than {limit} "))
            .then("blocks by programs; shorten their time, or put the addresses into a list");
        Err(Status::bad_request(message).into())
    }

    /// Locks the index, and brings it up to date.
    fn current(&self, reader: &Reader) -> Result<MutexGuard<'_, Index>, Fatal> {
        // An update that has panicked has not changed the position, so it is repeated.
        let mut index = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        index.update(reader)?;
        Ok(index)
    }
}

impl Index {
    fn update(&mut self, reader: &Reader) -> Result<(), Fatal> {
        let known = self.bans.keys().chain(self.others.iter());
        let (position, keys) = changed_keys(reader, &[Kind::GlobalNetworkSet], self.position, known);
        let keys = Vec::from_iter(keys.into_iter().filter(has_owner));
        let (bans, others) = read(reader, &keys)?;

        // Forget the changed keys, and then add those that still exist. `make_mut` can copy the set, so it is called only for a change.
        for key in &keys {
            self.bans.remove(key);
            if self.others.contains(key) {
                Arc::make_mut(&mut self.others).remove(key);
            }
        }
        if self.bans.is_empty() {
            self.bans = bans;
        } else {
            self.bans.extend(bans);
        }
        if !others.is_empty() {
            Arc::make_mut(&mut self.others).extend(others);
        }

        self.position = position;
        Ok(())
    }
}

/// Reads the records that exist, and returns the bans and the keys of the other sets. Enforcement waits for this after a start, so
/// many records are read on several cores.
fn read(reader: &Reader, keys: &[Key]) -> Result<(BTreeMap<Key, Entry>, Vec<Key>), Fatal> {
    let records = reader.locate(keys.iter())?;
    let parts = in_parts(records.count(), |part| {
        let mut bans = Vec::new();
        let mut others = Vec::new();
        for record in records.read(part) {
            let Record { key, value, mod_revision, .. } = record?;
            match decode(&key, &value) {
                Some(ban) => {
                    bans.push((key, Entry { revision: mod_revision, end: ban.end.unwrap_or(NEVER) }))
                }
                None => others.push(key),
            }
        }

        bans.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        Ok((bans, others))
    });
    drop(records);

    let (bans, others): (Vec<_>, Vec<_>) = parts.into_iter().collect::<Result<_, Fatal>>()?;
    Ok((bans.into_iter().flatten().collect(), others.concat()))
}

#[cfg(test)]
mod tests {
    use appliance_storage::Author;

    use super::*;
    use crate::testing::{TestRegistry, TwoHistories, put_ban};

    #[tokio::test]
    async fn other_readers_get_no_ban_unless_they_know_its_key() {
        let node = TestRegistry::start().await;
        let (ban, known_ban) = (put_ban(1, Time(0)), put_ban(2, Time(0)));
        let edited = Op::Put { key: put_ban(3, Time(0)).key().clone(), value: b"{}".to_vec() };
        let known = BTreeMap::from([(known_ban.key().clone(), ())]);
        let expected = BTreeSet::from([known_ban.key().clone(), edited.key().clone()]);
        node.cluster.records.txn(Author::default(), Vec::new(), vec![ban, known_ban, edited]).await.unwrap();
        let (reader, kinds) = (node.registry.reader(), [Kind::GlobalNetworkSet]);
        let (_, keys) = Bans::default().changed_others(reader, &kinds, Position::START, &known).unwrap();
        assert_eq!(keys, expected);
    }

    #[tokio::test]
    async fn limit_refuses_only_new_bans() {
        let node = TestRegistry::start().await;
        node.cluster
            .records
            .txn(Author::default(), Vec::new(), vec![put_ban(1, Time(0)), put_ban(2, Time(0))])
            .await
            .unwrap();
        let check = |number, limit| {
            Bans::default().check_count(node.registry.reader(), &[put_ban(number, Time(0))], limit)
        };
        assert!(check(3, 3).is_ok() && check(2, 1).is_ok());
        assert!(check(3, 2).unwrap_err().to_string().contains("more than 2 blocks"));
    }

    #[test]
    fn index_starts_again_when_a_snapshot_has_another_history() {
        let mut store = TwoHistories::begin_with(put_ban(1, Time(0)));
        let reader = store.reader();
        let bans = Bans::default();
        let addresses = || {
            let mut addresses = Vec::new();
            bans.list(&reader, |_, ban| addresses.push(ban.net.to_string())).unwrap();
            addresses
        };
        assert_eq!(addresses(), ["100.64.0.1/32"]);

        store.replace_by(put_ban(2, Time(0)));

        assert_eq!(addresses(), ["100.64.0.2/32"]);
    }
}
