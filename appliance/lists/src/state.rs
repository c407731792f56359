//! Reads the ListSources from the store, and reads and writes the record of each one's last download.
//!
//! The record is stored apart from the ListSource. So a download with unchanged content changes no policy, and a rollback restores no old
//! result.

use std::collections::{BTreeMap, BTreeSet};

use appliance_cluster::records::record_store::{self, RecordStore, Versioned};
use appliance_cluster::records::{self, LIST_DOWNLOADS, Other};
use appliance_planner::list_source::{self, part_prefix};
use appliance_registry::error::ApiError;
use appliance_resources::{Kind, ListSource, ListSourceSpec, Message, ResourceKey};
use appliance_storage::{Author, Compare, Key, Op, Reader, Revision};
use serde::{Deserialize, Serialize};

/// The last attempt to download a list. Times are seconds since 1970, and absent if the member had no clock.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Attempt {
    /// Counts the attempts, because the store ignores a put of the same value.
    pub(crate) number: u64,
    /// The id of the member that made it.
    pub(crate) member: u64,
    pub(crate) time: Option<u64>,
    /// Why the attempt has failed. `None` after a success.
    pub(crate) problem: Option<String>,
    /// The same text, with its commands as separate parts.
    #[serde(skip_serializing_if = "Message::is_empty")]
    pub(crate) problem_parts: Message,
    /// The members that have tried in turn, and could not reach the server.
    pub(crate) unreachable_from: BTreeSet<u64>,
    /// How often in a row a server has declined the request.
    pub(crate) declined: u32,
    /// The pause that the server has asked for with its last refusal, in seconds.
    pub(crate) retry_after: u64,
    /// The time of the last success.
    pub(crate) succeeded: Option<u64>,
    /// The number of entries for each URL at the last success.
    pub(crate) entries: BTreeMap<String, usize>,
    /// The warnings of the last success about the entries that the list omits.
    pub(crate) left_out: Vec<String>,
    /// The fields that only a newer version knows.
    #[serde(flatten)]
    pub(crate) other: Other,
}

/// A list that is downloaded from URLs: its ListSource, and the record of its last attempt.
pub struct Followed {
    pub(crate) name: String,
    pub spec: ListSourceSpec,
    /// The revision of the ListSource.
    pub(crate) revision: Revision,
    pub(crate) last: Option<Versioned<Attempt>>,
}

impl Attempt {
    /// The problem as a message. The parts count only if they match the text, because a stored attempt can have the parts of an earlier one.
    pub(crate) fn problem(&self) -> Option<Message> {
        let text = self.problem.as_ref()?;
        Some(if self.problem_parts.to_string() == *text { self.problem_parts.clone() } else { text.into() })
    }
}

impl Followed {
    pub(crate) fn all(reader: &Reader) -> Result<Vec<Followed>, ApiError> {
        let mut all = Vec::new();
        for key in reader.keys_after(&sources(), Revision::ZERO) {
            if let Some(list) = Followed::read(reader, records::id_of(&key).unwrap_or_default())? {
                all.push(list);
            }
        }
        Ok(all)
    }

    pub fn read(reader: &Reader, name: &str) -> Result<Option<Followed>, ApiError> {
        let Some(record) = reader.get(&source_key(name))? else { return Ok(None) };
        let Ok(source) = records::decode::<ListSource>(&record.value) else { return Ok(None) };

        // A record from before the creation of the source belongs to a deleted list with the same name.
        let last = record_store::get_local(reader, &attempt_key(name))?
            .filter(|last| last.revision > record.create_revision);
        Ok(Some(Followed { name: name.to_owned(), spec: source.spec, revision: record.mod_revision, last }))
    }

    /// The last attempt, or an empty one with the number 0.
    pub(crate) fn last(&self) -> Attempt {
        self.last.as_ref().map(|last| last.value.clone()).unwrap_or_default()
    }

    /// The revision of the last attempt, or zero.
    pub(crate) fn attempted(&self) -> Revision {
        self.last.as_ref().map_or(Revision::ZERO, |last| last.revision)
    }

    /// Whether something else has written the content after the last attempt: a trial, a rollback or a user.
    pub(crate) fn was_edited(&self, reader: &Reader) -> bool {
        !reader.keys_after(&parts(&self.name), self.attempted()).is_empty()
    }

    /// Stores the next attempt, unless the source has changed meanwhile.
    pub(crate) async fn record(
        &self,
        store: &RecordStore,
        author: Author,
        attempt: &Attempt,
    ) -> Result<(), ApiError> {
        let unchanged = Compare::ModRevision { key: source_key(&self.name), equals: self.revision };
        store
            .txn(author, vec![unchanged], vec![record_store::put(attempt_key(&self.name), attempt)?])
            .await?;
        Ok(())
    }
}

/// Deletes the records whose ListSource is deleted.
pub(crate) async fn delete_obsolete(store: &RecordStore, author: Author) -> Result<(), ApiError> {
    for key in store.reader().keys_after(&Key::from(LIST_DOWNLOADS), Revision::ZERO) {
        let source = source_key(records::id_of(&key).unwrap_or_default());
        if !store.reader().contains(&source) {
            store
                .txn(author.clone(), vec![Compare::Absent { key: source }], vec![Op::Delete { key }])
                .await?;
        }
    }
    Ok(())
}

/// The prefix of all ListSources.
pub(crate) fn sources() -> Key {
    Key::from(ResourceKey::prefix(Kind::ListSource, None))
}

pub(crate) fn source_key(name: &str) -> Key {
    Key::from(list_source::key(name).path())
}

/// The key prefix of the GlobalNetworkSets that have the addresses of a list.
pub(crate) fn parts(name: &str) -> Key {
    Key::from(ResourceKey::global(Kind::GlobalNetworkSet, part_prefix(name)).path())
}

fn attempt_key(name: &str) -> Key {
    Key::from(format!("{LIST_DOWNLOADS}{name}"))
}

#[test]
fn problem_of_an_older_member_wins_over_the_parts_that_it_has_left() {
    let parts = list_source::how_to_accept("drop");
    let mut attempt =
        Attempt { problem: Some(parts.to_string()), problem_parts: parts.clone(), ..Attempt::default() };
    assert_eq!(attempt.problem(), Some(parts));

    attempt.problem = Some("the server does not answer".to_owned());
    assert_eq!(attempt.problem(), Some("the server does not answer".into()));
}
