//! Finds who has written each object and rule that a trace shows: the revision, author, time and reason of its last change.

use std::collections::BTreeMap;

use appliance_analysis::tracer::Answer;
use appliance_registry::history::History;
use appliance_registry::parallel::MayContinue;
use appliance_registry::policy_cache::prepared::CachedPolicy;
use appliance_resources::PolicyType;
use appliance_resources::packet::origin::{Change, Origin};
use appliance_storage::{Fatal, Record, Revision};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Upper limit for the earlier versions of an object that are searched for the origin of a rule.
const VERSIONS_MAX: usize = 100;

pub(crate) struct Authors<'a> {
    history: &'a History,
    cached: &'a CachedPolicy,
    may_continue: MayContinue<'a>,
    /// The changes that were looked up already. Many objects can have the same revision.
    known: BTreeMap<Revision, Change>,
}

impl<'a> Authors<'a> {
    pub(crate) fn new(
        history: &'a History,
        cached: &'a CachedPolicy,
        may_continue: MayContinue<'a>,
    ) -> Authors<'a> {
        Authors { history, cached, may_continue, known: BTreeMap::new() }
    }

    /// Adds the change to each step that has an object. Objects of the request have none.
    pub(crate) fn add_to(&mut self, answer: &mut Answer) -> Result<(), Fatal> {
        for step in answer.halves.iter_mut().flat_map(|half| &mut half.steps) {
            if let Some(origin) = &step.origin {
                step.change = self.of(origin)?;
            }
        }
        Ok(())
    }

    /// The last change of an object or of its rule.
    pub(crate) fn of(&mut self, origin: &Origin) -> Result<Option<Change>, Fatal> {
        if let Some(key) = self.cached.policy.nat_source(&origin.key) {
            return self.of(&Origin { key, rule: None });
        }

        let Some(record) = self.cached.records.get(&origin.key) else { return Ok(None) };
        if !(self.may_continue)() {
            return Ok(None);
        }

        match origin.rule {
            Some((list, index)) => self.of_rule(record, list, index).map(Some),
            None => self.change(record.mod_revision).map(Some),
        }
    }

    /// Finds the change that added a rule to its policy. A rule that has only moved counts as unchanged.
    fn of_rule(&mut self, record: &Record, list: PolicyType, index: usize) -> Result<Change, Fatal> {
        let rules = |record: &Record| -> Vec<Value> {
            let object: Value = serde_json::from_slice(&record.value).unwrap_or_default();
            object["spec"][list.as_str().to_lowercase()].as_array().cloned().unwrap_or_default()
        };
        let rule = rules(record).into_iter().nth(index).unwrap_or_default();

        // Go back through the versions of the policy, to the oldest one that still has the rule.
        let mut oldest = record.clone();
        for _ in (0..VERSIONS_MAX).take_while(|_| (self.may_continue)()) {
            if oldest.version == 1 {
                return self.change(oldest.mod_revision);
            }
            match self.previous(&oldest)? {
                Some(earlier) if rules(&earlier).contains(&rule) => oldest = earlier,
                Some(_) => return self.change(oldest.mod_revision),
                None => break,
            }
        }
        // The search has ended early. Name no author, because the author of this version may have changed only another rule.
        Ok(Change { revision: oldest.mod_revision.0, ..Change::default() })
    }

    /// The record that another one has replaced. `None` if there was none, or if the history does not have it any more.
    fn previous(&self, record: &Record) -> Result<Option<Record>, Fatal> {
        let change = self.history.change(record.mod_revision)?;
        let mut events = change.iter().flat_map(|change| &change.events);
        let before = events.find(|event| event.key == record.key).and_then(|event| event.before.clone());
        Ok(before.filter(|before| !before.value.is_empty()))
    }

    fn change(&mut self, revision: Revision) -> Result<Change, Fatal> {
        if let Some(change) = self.known.get(&revision) {
            return Ok(change.clone());
        }
        let change = self.history.author(revision)?.map(|author| {
            let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(author.time) * 1_000_000);
            let time = time.ok().and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default();
            Change { revision: revision.0, author: author.name, time, reason: author.reason }
        });
        let change = change.unwrap_or(Change { revision: revision.0, ..Change::default() });
        self.known.insert(revision, change.clone());
        Ok(change)
    }
}
