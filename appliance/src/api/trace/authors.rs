//! Finds the last change of each object and rule in an answer: its revision, author, time and reason.

use std::collections::BTreeMap;

use appliance_resources::PolicyType;
use appliance_resources::tracer::{Answer, Change, Origin};
use appliance_storage::{Fatal, Reader, Record, Revision};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::preview::prepared::Records;

/// Earlier versions of an object in which a rule is searched.
const VERSIONS_MAX: usize = 100;

pub(super) struct Authors<'a> {
    reader: &'a Reader,
    records: &'a Records,
    /// Many objects can have the same revision.
    known: BTreeMap<Revision, Option<Change>>,
}

impl<'a> Authors<'a> {
    pub(super) fn new(reader: &'a Reader, records: &'a Records) -> Authors<'a> {
        Authors { reader, records, known: BTreeMap::new() }
    }

    /// Adds the change to each step that has an object. Objects of the request have none.
    pub(super) fn add_to(&mut self, answer: &mut Answer) -> Result<(), Fatal> {
        for step in answer.halves.iter_mut().flat_map(|half| &mut half.steps) {
            if let Some(origin) = &step.origin {
                step.change = self.of(origin)?;
            }
        }
        Ok(())
    }

    /// The last change of an object or of its rule.
    pub(super) fn of(&mut self, origin: &Origin) -> Result<Option<Change>, Fatal> {
        self.revision(origin)?.map_or(Ok(None), |revision| self.change(revision))
    }

    fn revision(&self, origin: &Origin) -> Result<Option<Revision>, Fatal> {
        let Some(record) = self.records.get(&origin.key) else { return Ok(None) };
        let found =
            origin.rule.map(|(list, index)| self.last_change_of_rule(record, list, index)).transpose()?;
        Ok(Some(found.flatten().unwrap_or(record.mod_revision)))
    }

    /// The revision since which the policy has this rule, at any position. `None` if the history does not have it any more.
    fn last_change_of_rule(
        &self,
        record: &Record,
        list: PolicyType,
        index: usize,
    ) -> Result<Option<Revision>, Fatal> {
        let rules = |record: &Record| -> Vec<Value> {
            let object: Value = serde_json::from_slice(&record.value).unwrap_or_default();
            object["spec"][list.as_str().to_lowercase()].as_array().cloned().unwrap_or_default()
        };
        let Some(rule) = rules(record).into_iter().nth(index) else { return Ok(None) };
        let mut oldest = record.clone();
        for _ in 0..VERSIONS_MAX {
            match self.previous(&oldest)? {
                Some(earlier) if rules(&earlier).contains(&rule) => oldest = earlier,
                Some(_) => return Ok(Some(oldest.mod_revision)),
                None => break,
            }
        }
        Ok((oldest.version == 1).then_some(oldest.mod_revision))
    }

    /// The record that another one has replaced. `None` if there was none, or if the history does not have it any more.
    fn previous(&self, record: &Record) -> Result<Option<Record>, Fatal> {
        let change = self.reader.past_change(record.mod_revision)?;
        // A transaction can write a key twice. Its first event has the record of an earlier revision.
        let mut events = change.iter().flat_map(|change| &change.events);
        Ok(events.find(|event| event.key == record.key).and_then(|event| event.before.clone()))
    }

    fn change(&mut self, revision: Revision) -> Result<Option<Change>, Fatal> {
        if let Some(change) = self.known.get(&revision) {
            return Ok(change.clone());
        }
        let change = self.reader.author(revision)?.map(|author| {
            let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(author.time) * 1_000_000);
            let time = time.ok().and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default();
            Change { revision: revision.0, author: author.name, time, reason: author.reason }
        });
        self.known.insert(revision, change.clone());
        Ok(change)
    }
}
