//! Tells a cache or an index which objects it must read again. The caller keeps the [`Position`] of its last update, and [`changed_keys`]
//! returns the keys that have changed since then.

use std::collections::BTreeSet;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Reader, Revision};

/// Identifies a state of the store. The revision alone cannot, because a snapshot can have another history with the same revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// How many snapshots the store had restored by then.
    restores: u64,
    pub revision: Revision,
}

impl Position {
    /// The state before the first write. All objects have changed since then.
    pub const START: Position = Position { restores: 0, revision: Revision::ZERO };

    /// The state that the store has now.
    pub fn newest(reader: &Reader) -> Position {
        // The count must be read first. In the other order, a restore in between would pair the new count with an old revision.
        let restores = reader.restores();
        Position { restores, revision: reader.revision() }
    }

    /// Whether a snapshot has replaced the state of the store since this position.
    pub(crate) fn is_before_restore(self, reader: &Reader) -> bool {
        self.restores != reader.restores()
    }
}

/// Returns the newest position, and the keys of these kinds that the caller must read again.
///
/// They include each key that was written since `after`, and each key of `known` that was deleted. After a snapshot has replaced the
/// state, all keys count as written.
pub fn changed_keys<'a>(
    reader: &Reader,
    kinds: &[Kind],
    after: Position,
    known: impl Iterator<Item = &'a Key>,
) -> (Position, BTreeSet<Key>) {
    let prefixes: Vec<Key> = kinds.iter().map(|kind| Key::from(ResourceKey::prefix(*kind, None))).collect();
    let newest = Position::newest(reader);
    let has_same_history = newest.restores == after.restores;

    if has_same_history && let Some((revision, events)) = reader.recent_events(after.revision) {
        let has_kind = |key: &Key| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let keys = events.iter().map(|event| event.key.clone()).filter(has_kind);
        return (Position { revision, ..newest }, keys.collect());
    }

    // The recent events do not reach back far enough, so search the keys of the store.
    let since = if has_same_history { after.revision } else { Revision::ZERO };
    let written = prefixes.iter().flat_map(|prefix| reader.keys_after(prefix, since));
    let deleted = known.filter(|key| !reader.contains(key)).cloned();
    (newest, written.chain(deleted).collect())
}

#[cfg(test)]
mod tests {
    use appliance_cluster::records::author;
    use appliance_storage::{Command, Op, Store, StoreOptions};

    use super::*;
    use crate::testing::TwoHistories;

    #[test]
    fn watch_cache_and_index_give_the_same_keys() {
        let directory = tempfile::tempdir().unwrap();
        let mut store =
            Store::open(directory.path(), StoreOptions { watch_cache_events: 4, ..StoreOptions::default() })
                .unwrap();
        let reader = store.reader();
        let mut apply = |command| drop(store.apply(&[(store.applied_index() + 1, Some(command))]).unwrap());
        let txn = |then| Command::Txn {
            author: author::node("n", ""),
            compare: Vec::new(),
            then,
            otherwise: Vec::new(),
        };
        let key = |name| Key::from(ResourceKey::global(Kind::Tier, name).path());
        let put = |key| Op::Put { key, value: reader.revision().to_string().into() };
        let known = ["kept", "changed", "deleted"].map(key);
        apply(txn(known.clone().map(put).into()));
        let (after, all) = changed_keys(&reader, &[Kind::Tier], Position::START, [].iter());
        assert_eq!(all, known.clone().into());

        apply(txn(vec![put(key("changed")), put(key("new")), Op::Delete { key: key("deleted") }]));
        apply(txn(vec![put("/other".into())]));
        let changed = || changed_keys(&reader, &[Kind::Tier], after, known.iter());
        let expected = (Position::newest(&reader), ["changed", "new", "deleted"].map(key).into());
        assert_eq!(changed(), expected);
        assert!(reader.recent_events(after.revision).is_some());
        apply(txn(vec![put("/other".into())]));
        assert!(reader.recent_events(after.revision).is_none());
        assert_eq!(changed(), (Position::newest(&reader), expected.1));
    }

    #[test]
    fn snapshot_with_another_history_changes_the_old_and_the_new_keys() {
        let key = |name| Key::from(ResourceKey::global(Kind::Tier, name).path());
        let put = |name| Op::Put { key: key(name), value: b"{}".to_vec() };
        let mut store = TwoHistories::begin_with(put("old"));
        let reader = store.reader();
        let (before, known) = changed_keys(&reader, &[Kind::Tier], Position::START, [].iter());

        store.replace_by(put("new"));

        let (after, keys) = changed_keys(&reader, &[Kind::Tier], before, known.iter());
        assert_eq!(after.revision, before.revision);
        assert_eq!(keys, ["new", "old"].map(key).into());
        assert_eq!(changed_keys(&reader, &[Kind::Tier], after, [].iter()), (after, BTreeSet::new()));
    }
}
