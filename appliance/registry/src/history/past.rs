//! Reads past changes and past states. Recent revisions are in the history of the store, and older changes of policy are in the archive.
//!
//! A past state is not stored anywhere. [`History::rewind`] calculates it from a later list of records: for each key that has changed
//! since, it takes the record from before the first of these changes.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use appliance_resources::ResourceKey;
use appliance_storage::{Author, Event, Fatal, Key, Outline, PastChange, Reader, Record, Revision};
use tokio::sync::Semaphore;

use super::archive;
use super::enforced::{EnforcedChanges, is_enforced};
use super::index::Index;
use super::retention::{Class, is_ban, is_policy};
use crate::parallel::{self, MayContinue, in_parts};

/// Upper limit for the long reads of the history that run at the same time. Further reads wait.
const READS_MAX: usize = 2;

/// The past of this member's store. Clones share the index.
#[derive(Clone)]
pub struct History {
    reader: Reader,
    index: Arc<Mutex<Index>>,
    reads: Arc<Semaphore>,
    enforced: Arc<EnforcedChanges>,
}

/// Why the records of a revision cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error("the history does not have revision {wanted}; it begins at revision {oldest}")]
    TooOld { wanted: Revision, oldest: Revision },
    #[error("{}", removed_version(key, *wanted, *oldest))]
    Removed { key: Key, wanted: Revision, oldest: Revision },
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

fn removed_version(key: &Key, wanted: Revision, oldest: Revision) -> String {
    let object =
        key.as_str().and_then(ResourceKey::parse).map_or_else(|| key.to_string(), |key| key.to_string());
    format!(
        "the history does not have {object} at revision {wanted}: it has large objects from revision {oldest} on, and only small \
         ones before"
    )
}

/// Keys, and their records in the past. `None` if the key did not exist.
type PastRecords = Vec<(Key, Option<Record>)>;

impl History {
    /// A history with empty caches. The registry has the one that all requests share.
    pub fn new(reader: Reader) -> History {
        History {
            reader,
            index: Arc::default(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            enforced: Arc::default(),
        }
    }

    pub(crate) fn reader(&self) -> &Reader {
        &self.reader
    }

    /// The oldest revision whose change of policy is known. 0 if nothing was removed.
    pub fn oldest(&self) -> Result<Revision, Fatal> {
        Ok(archive::range(&self.reader)?.start)
    }

    /// Whether the store has compacted a revision. The archive can then restore the policy of that revision, but not all other records.
    pub fn is_compacted(&self, revision: Revision) -> bool {
        revision < self.reader.compacted().previous()
    }

    /// The revisions whose changes are known, in ascending order.
    pub fn revisions(&self) -> Result<Vec<Revision>, Fatal> {
        let archived = archive::range(&self.reader)?;
        let recent = archived.end.max(Revision::FIRST.next()).0..=self.reader.revision().0;
        Ok(archive::revisions(&self.reader, &archived).into_iter().chain(recent.map(Revision)).collect())
    }

    /// Like [`History::revisions`], but without the revisions that change only bans.
    pub async fn revisions_without_bans(&self) -> Result<Vec<Revision>, Fatal> {
        let classes = self.classes().await?.into_iter();
        Ok(classes.filter(|(_, class)| *class != Class::Ban).map(|(revision, _)| revision).collect())
    }

    /// The newest recent revision that passes `is_wanted` and changes an object that hosts enforce.
    pub fn recent_enforced(&self, is_wanted: &dyn Fn(Revision) -> bool) -> Option<u64> {
        self.enforced.find(&self.reader, is_wanted).map(|revision| revision.0)
    }

    /// The last revision that changes an object that hosts enforce, or 0.
    pub fn last_enforced(&self) -> Result<u64, Fatal> {
        if let Some(recent) = self.recent_enforced(&|_| true) {
            return Ok(recent);
        }

        for revision in self.revisions()?.into_iter().rev() {
            if self.outline(revision)?.as_ref().is_some_and(is_enforced) {
                return Ok(revision.0);
            }
        }
        Ok(0)
    }

    /// The last revision until a time, in whole seconds since 1970. `None` if the history begins later. If clocks were set back,
    /// there can be several such revisions; the result is one of them.
    pub fn last_until(&self, seconds: u64) -> Result<Option<Revision>, Fatal> {
        let revisions = self.revisions()?;

        // A binary search for the first revision after that time. A revision without a known author counts as earlier.
        let (mut first, mut end) = (0, revisions.len());
        while first < end {
            let middle = first.midpoint(end);
            match self.author(revisions[middle])? {
                Some(author) if author.time / 1_000 > seconds => end = middle,
                _ => first = middle + 1,
            }
        }
        Ok(revisions[..first].last().copied())
    }

    /// The revisions that changed a wanted key under one of these prefixes, in ascending order.
    pub async fn revisions_of(
        &self,
        prefixes: Vec<Key>,
        is_wanted: impl Fn(&Key) -> bool + Send + 'static,
    ) -> Result<Vec<Revision>, Fatal> {
        self.on_thread(move |history, _| {
            let index = history.index_from(Revision::ZERO)?;
            let keys = prefixes.iter().flat_map(|prefix| index.under(prefix));
            let revisions = keys.filter(|(key, _)| is_wanted(key)).map(|(_, revision)| revision);
            Ok(revisions.copied().collect::<BTreeSet<_>>().into_iter().collect())
        })
        .await
    }

    /// What each known revision has changed.
    pub(crate) async fn classes(&self) -> Result<BTreeMap<Revision, Class>, Fatal> {
        self.on_thread(|history, _| Ok(history.index_from(Revision::ZERO)?.classes.clone())).await
    }

    /// The change of a revision. `None` if it is not known. A large value that the history does not have any more is empty.
    pub fn change(&self, revision: Revision) -> Result<Option<PastChange>, Fatal> {
        if let Some(recent) = self.reader.past_change(revision)? {
            return Ok(Some(recent));
        }
        let Some(mut change) = archive::read(&self.reader, revision)? else { return Ok(None) };
        for event in &mut change.events {
            let (before, after) = (self.with_value(&event.before)?, self.with_value(&event.after)?);
            *event = Arc::new(Event { revision, key: event.key.clone(), before, after });
        }
        Ok(Some(change))
    }

    /// A [`change`](Self::change) without its records, which is much faster to read.
    pub fn outline(&self, revision: Revision) -> Result<Option<Outline>, Fatal> {
        match self.reader.outline(revision)? {
            None => archive::outline(&self.reader, revision),
            recent => Ok(recent),
        }
    }

    /// The author of a revision. `None` if it is not known.
    pub fn author(&self, revision: Revision) -> Result<Option<Author>, Fatal> {
        match self.reader.author(revision)? {
            None => Ok(archive::read(&self.reader, revision)?.map(|change| change.author)),
            recent => Ok(recent),
        }
    }

    /// The wanted records under a prefix at a revision, in the order of their keys. If the revision
    /// [is compacted](Self::is_compacted), other records than policy can have a later state.
    pub async fn list_at(
        &self,
        prefix: Key,
        is_wanted: impl Fn(&Key) -> bool + Send + 'static,
        revision: Revision,
    ) -> Result<Vec<Record>, ListError> {
        let (_, current) = self.reader.list_again(std::slice::from_ref(&prefix), &is_wanted, |_| None)?;
        self.rewind(current, vec![prefix], is_wanted, revision).await
    }

    /// Like [`History::list_at`], for a caller that already has the records of a later revision in `later`.
    pub async fn rewind(
        &self,
        mut later: Vec<Record>,
        prefixes: Vec<Key>,
        is_wanted: impl Fn(&Key) -> bool + Send + 'static,
        revision: Revision,
    ) -> Result<Vec<Record>, ListError> {
        later.retain(|record| is_wanted(&record.key));
        self.on_thread(move |history, may_continue| {
            loop {
                // A compaction during the read can remove a change that the index has named.
                let compacted = history.reader.compacted();
                match history.undo(&later, &prefixes, &is_wanted, revision, may_continue) {
                    Err(ListError::TooOld { .. } | ListError::Removed { .. })
                        if history.reader.compacted() != compacted => {}
                    result => return result,
                }
            }
        })
        .await
    }

    /// Reads the whole history into the index, so that no request waits for that.
    pub(crate) async fn prepare(&self) -> Result<(), Fatal> {
        self.on_thread(|history, _| history.index_from(Revision::ZERO).map(drop)).await
    }

    /// Turns the records in `later` into those of `revision`, by undoing the first change of each key after that revision.
    fn undo(
        &self,
        later: &[Record],
        prefixes: &[Key],
        is_wanted: impl Fn(&Key) -> bool,
        revision: Revision,
        may_continue: MayContinue<'_>,
    ) -> Result<Vec<Record>, ListError> {
        let first = revision.next();
        let require_history = |known_from: Revision| match first < known_from {
            true => Err(ListError::TooOld { wanted: revision, oldest: known_from.previous() }),
            false => Ok(()),
        };
        require_history(self.oldest()?)?;

        // The index is updated after the list was read, so it has each change that the list contains.
        let index = self.index_from(first)?;
        // A compaction may have deleted changes of the archive before the index has read them.
        require_history(index.first().max(self.oldest()?))?;

        // Find the first change of each key after the revision. The index is sorted by key, and then by revision.
        let mut undone: BTreeMap<Revision, BTreeSet<Key>> = BTreeMap::new();
        let mut last_key = None;
        for (key, changed) in prefixes.iter().flat_map(|prefix| index.under(prefix)) {
            if *changed < first || last_key == Some(key) {
                continue;
            }
            last_key = Some(key);
            if is_wanted(key) {
                undone.entry(*changed).or_default().insert(key.clone());
            }
        }
        drop(index);

        // Read these changes on several threads, and replace each later record by the one from before its change.
        let undone = Vec::from_iter(undone);
        let read = |(changed, keys): &(Revision, BTreeSet<Key>)| {
            self.records_before(*changed, keys)?
                .ok_or(ListError::TooOld { wanted: revision, oldest: *changed })
        };
        let mut state: BTreeMap<_, _> =
            later.iter().map(|record| (record.key.clone(), Some(record.clone()))).collect();
        for part in in_parts(undone.len(), |part| {
            undone[part].iter().take_while(|_| may_continue()).map(read).collect::<Result<Vec<_>, _>>()
        }) {
            state.extend(part?.into_iter().flatten());
        }

        let mut records = Vec::from_iter(state.into_values().flatten());
        // A record is too new if the change that replaced its predecessor was removed.
        let is_missing = |record: &Record| record.value.is_empty() || record.mod_revision > revision;
        if let Some(missing) = records.iter().find(|record| is_missing(record) && is_policy(&record.key)) {
            let oldest = archive::large_start(&self.reader)?.previous();
            return Err(ListError::Removed { key: missing.key.clone(), wanted: revision, oldest });
        }

        // The history of bans can begin after the revision. A ban whose version of that time is missing is left out without an error.
        records.retain(
            |record| if is_ban(&record.key) { !is_missing(record) } else { !record.value.is_empty() },
        );
        Ok(records)
    }

    /// The records that these keys had before a revision. `None` if its change is not known.
    fn records_before(&self, revision: Revision, keys: &BTreeSet<Key>) -> Result<Option<PastRecords>, Fatal> {
        let change = match self.reader.past_change(revision)? {
            None => archive::read(&self.reader, revision)?,
            recent => recent,
        };
        let Some(change) = change else { return Ok(None) };
        let events = change.events.iter().rev().filter(|event| keys.contains(&event.key));
        events
            .map(|event| Ok((event.key.clone(), self.with_value(&event.before)?)))
            .collect::<Result<_, _>>()
            .map(Some)
    }

    fn with_value(&self, record: &Option<Record>) -> Result<Option<Record>, Fatal> {
        record.as_ref().map(|record| archive::with_value(&self.reader, record)).transpose()
    }

    /// Locks the index, and extends it to cover the revisions from `first` to the current one.
    fn index_from(&self, first: Revision) -> Result<MutexGuard<'_, Index>, Fatal> {
        // The index is valid after each step of an update, so also after a panic.
        let mut index = self.index.lock().unwrap_or_else(PoisonError::into_inner);
        index.update(&self.reader, first)?;
        Ok(index)
    }

    /// Runs work that reads many changes on a thread of its own.
    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&History, MayContinue<'_>) -> T + Send + 'static,
    ) -> T {
        let (history, permit) = (self.clone(), self.reads.clone().acquire_owned().await);

        // The thread holds the permit until the work has ended, even if the caller has stopped waiting.
        let read = move |may_continue: MayContinue<'_>| (work(&history, may_continue), permit).0;
        match parallel::while_wanted(read).await.map_err(|error| error.try_into_panic()) {
            Ok(result) => result,
            Err(Ok(panic)) => resume_unwind(panic),
            // The runtime shuts down, and drops this task too.
            Err(Err(_cancelled)) => std::future::pending().await,
        }
    }
}
