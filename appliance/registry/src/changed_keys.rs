//! Finds the objects that have changed, for code that keeps something about each of them.

use std::collections::BTreeSet;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, Reader, Revision};

/// The newest revision, and at least the keys of these kinds that were written since the revision `after`, and those of `known` that
/// were deleted.
pub fn changed_keys<'a>(
    reader: &Reader,
    kinds: &[Kind],
    after: Revision,
    known: impl Iterator<Item = &'a Key>,
) -> (Revision, BTreeSet<Key>) {
    let prefixes: Vec<Key> = kinds.iter().map(|kind| Key::from(ResourceKey::prefix(*kind, None))).collect();
    if let Some((newest, events)) = reader.recent_events(after) {
        let has_kind = |key: &Key| prefixes.iter().any(|prefix| key.starts_with(prefix));
        return (newest, events.iter().map(|event| event.key.clone()).filter(has_kind).collect());
    }
    let (newest, deleted) = (reader.revision(), known.filter(|key| !reader.contains(key)).cloned());
    (newest, prefixes.iter().flat_map(|prefix| reader.keys_after(prefix, after)).chain(deleted).collect())
}

#[cfg(test)]
mod tests {
    use appliance_cluster::records::author;
    use appliance_storage::{Command, Op, Store, StoreOptions};

    use super::*;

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
        let (after, all) = changed_keys(&reader, &[Kind::Tier], Revision::ZERO, [].iter());
        assert_eq!(all, known.clone().into());

        apply(txn(vec![put(key("changed")), put(key("new")), Op::Delete { key: key("deleted") }]));
        apply(txn(vec![put("/other".into())]));
        let changed = || changed_keys(&reader, &[Kind::Tier], after, known.iter());
        let expected = (reader.revision(), ["changed", "new", "deleted"].map(key).into());
        assert_eq!(changed(), expected);
        assert!(reader.recent_events(after).is_some());
        apply(txn(vec![put("/other".into())]));
        assert!(reader.recent_events(after).is_none());
        assert_eq!(changed(), (reader.revision(), expected.1));
    }
}
