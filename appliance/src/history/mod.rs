//! The past of the data: the last 10,000 changes of policy, however many other changes there are.
//!
//! ```text
//!   oldest            compacted               current revision
//!     ├── archive ────────┼── history of the store ──┤
//!        only policy             all changes
//! ```
//!
//! Members, addresses and workloads cause more revisions with each node. So [`compaction`] copies changes of policy to the
//! [`archive`] before it removes them. The functions here read both parts.

mod archive;
pub(crate) mod compaction;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use appliance_storage::{Author, Fatal, Key, PastChange, Reader, Record, Revision, WatchClosed};

/// The oldest revision whose change of policy is known. 0 if nothing was removed.
pub(crate) fn oldest(reader: &Reader) -> Result<Revision, Fatal> {
    Ok(archive::range(reader)?.start)
}

/// The revisions whose changes are known, in ascending order.
pub(crate) fn revisions(reader: &Reader) -> Result<Vec<Revision>, Fatal> {
    let archived = archive::range(reader)?;
    let recent = archived.end.max(Revision::FIRST.next()).0..=reader.revision().0;
    Ok(archive::revisions(reader, &archived).into_iter().chain(recent.map(Revision)).collect())
}

/// The change of a revision. `None` if it is not known.
pub(crate) fn change(reader: &Reader, revision: Revision) -> Result<Option<PastChange>, Fatal> {
    match reader.past_change(revision)? {
        None => archive::read(reader, revision),
        recent => Ok(recent),
    }
}

/// The author of a revision. `None` if it is not known.
pub(crate) fn author(reader: &Reader, revision: Revision) -> Result<Option<Author>, Fatal> {
    match reader.author(revision)? {
        None => Ok(archive::read(reader, revision)?.map(|change| change.author)),
        recent => Ok(recent),
    }
}

/// Whether only the policy of a revision can be known.
pub(crate) fn is_compacted(reader: &Reader, revision: Revision) -> bool {
    revision < reader.compacted().previous()
}

/// The records under these prefixes at a revision. If it [`is_compacted`], other records than policy can have a later state.
pub(crate) async fn list_at(
    reader: &Reader,
    prefixes: &[Key],
    revision: Revision,
) -> Result<Vec<Record>, WatchClosed> {
    if !is_compacted(reader, revision) {
        return reader.list_several_at(prefixes, revision).await;
    }
    let archived = archive::range(reader)?;
    let too_old = || WatchClosed::Compacted { delivered: revision, compacted: archived.start };
    if revision.next() < archived.start {
        return Err(too_old());
    }
    let later = archive::revisions(reader, &(revision.next()..archived.end));
    let records = reader.list_several_at(prefixes, archived.end.previous()).await?;
    let mut state: BTreeMap<_, _> =
        records.into_iter().map(|record| (record.key.clone(), Some(record))).collect();
    for undone in later.into_iter().rev() {
        let events = archive::read(reader, undone)?.ok_or_else(too_old)?.events;
        let wanted =
            events.iter().rev().filter(|event| prefixes.iter().any(|prefix| event.key.starts_with(prefix)));
        state.extend(wanted.map(|event| (event.key.clone(), event.before.clone())));
        tokio::task::yield_now().await;
    }
    // A compaction may have removed changes before they were listed.
    if revision.next() < oldest(reader)? {
        return Err(too_old());
    }
    Ok(state.into_values().flatten().collect())
}
