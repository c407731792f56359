//! Finds the objects that have changed, for code that keeps something about each of them.

use std::collections::BTreeSet;

use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Fatal, Key, Reader, Revision};

/// After more revisions, a search of the index is faster than reading each of them.
const FOLLOWED_MAX: u64 = 1_000;

/// The newest revision, and at least the keys of these kinds that were written since the revision `after`, and those of `known` that
/// were deleted.
pub fn changed_keys<'a>(
    reader: &Reader,
    kinds: &[Kind],
    after: Revision,
    known: impl Iterator<Item = &'a Key>,
) -> Result<(Revision, BTreeSet<Key>), Fatal> {
    let prefixes: Vec<Key> = kinds.iter().map(|kind| Key::from(ResourceKey::prefix(*kind, None))).collect();
    let newest = reader.revision();
    let keys = from_history(reader, &prefixes, after, newest)?.unwrap_or_else(|| {
        let deleted = known.filter(|key| !reader.contains(key)).cloned();
        prefixes.iter().flat_map(|prefix| reader.keys_after(prefix, after)).chain(deleted).collect()
    });
    Ok((newest, keys))
}

/// `None` if there are too many revisions, or if the history does not have all of them.
fn from_history(
    reader: &Reader,
    prefixes: &[Key],
    after: Revision,
    newest: Revision,
) -> Result<Option<BTreeSet<Key>>, Fatal> {
    if after == Revision::ZERO || newest.0.abs_diff(after.0) > FOLLOWED_MAX {
        return Ok(None);
    }
    let mut keys = BTreeSet::new();
    for revision in after.0 + 1..=newest.0 {
        let Some(outline) = reader.outline(Revision(revision))? else { return Ok(None) };
        let changed = outline.changes.into_iter().map(|change| change.key);
        keys.extend(changed.filter(|key| prefixes.iter().any(|prefix| key.starts_with(prefix))));
    }
    Ok(Some(keys))
}

#[cfg(test)]
mod tests {
    use appliance_cluster::records::author;
    use appliance_storage::{Command, Op, Store, StoreOptions};

    use super::*;

    #[test]
    fn history_and_index_give_the_same_keys() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::open(directory.path(), StoreOptions::default()).unwrap();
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
        let (after, all) = changed_keys(&reader, &[Kind::Tier], Revision::ZERO, [].iter()).unwrap();
        assert_eq!(all, known.clone().into());

        apply(txn(vec![put(key("changed")), put(key("new")), Op::Delete { key: key("deleted") }]));
        apply(txn(vec![put("/other".into())]));
        let changed = || changed_keys(&reader, &[Kind::Tier], after, known.iter()).unwrap();
        let expected = (reader.revision(), ["changed", "new", "deleted"].map(key).into());
        assert_eq!(changed(), expected);
        apply(Command::Compact { before: reader.revision() });
        assert_eq!(changed(), expected);
    }
}
