//! Records which application profiles need a rule. Such a profile is a name that ufw or firewalld has for some ports, and is unrelated to
//! Calico's kind Profile.
//!
//! `allow 'Nginx Full'` and `allow 'Nginx HTTP'` share the rule for 80/tcp, which must stay until both are removed. The profiles that need
//! a rule are its *holders*, and an annotation lists them. A rule from a rules file or an older version lacks the annotation, so its
//! holders are taken from the comments of the rules.

use std::collections::BTreeMap;

use appliance_resources::AnyResource;
use appliance_resources::compact::CollectMap;
use appliance_resources::expiry::Time;
use appliance_resources::protection::COMMENT;

use super::id::RuleId;
use super::periods::Periods;
use crate::plan::lasts;
use crate::ports::Ports;
use crate::source::{PlanError, Source};
use crate::text::{NAMED_MAX, first_names, quoted};

/// The annotation with the holders of a rule: a JSON object from each name to its end in seconds since 1970, or to null.
const NEEDED_BY: &str = "appliance/needed-by";

/// The holder for a command that has named the port itself.
const BY_PORT: &str = "";

/// What the client knows about the profiles of its machine.
#[derive(Debug, Default)]
pub(crate) struct Profiles {
    /// The profiles that the command names.
    pub(crate) named: Vec<Profile>,
    /// The other profiles that have one of their ports.
    pub(crate) others: Vec<Profile>,
    /// The profiles that `--instead-of` names.
    pub(crate) replaced: Vec<Profile>,
}

#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) name: String,
    pub(crate) ports: Vec<Ports>,
}

/// The profiles that need one rule, each with the end of its `--for`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Holders(BTreeMap<String, Option<Time>>);

/// A command that adds a rule, as far as the holders depend on it.
pub(super) struct Addition<'a> {
    pub(super) end: Option<Time>,
    pub(super) comment: Option<&'a str>,
    /// Whether the command sets an option or replaces the rule. With a port number, such a command only edits an existing rule.
    pub(super) edits: bool,
}

impl Profiles {
    /// The holders of a rule after a command has added it. `None` if they stay the same, so that a repeated command changes nothing.
    pub(super) fn after_addition(
        &self,
        source: &dyn Source,
        id: &RuleId,
        stored: Option<&AnyResource>,
        addition: &Addition<'_>,
    ) -> Result<Option<Holders>, PlanError> {
        let mut names = Vec::from_iter(names_with(&self.named, id.ports));
        let before = match stored {
            Some(stored) => self.holders(source, id, stored)?,
            None => Holders::default(),
        };
        let mut after = before.clone();
        let has_same_comment = addition.comment.is_some() && addition.comment == stored.and_then(comment);

        if names.is_empty() {
            // The command names the port itself. That counts as a holder only beside other holders.
            let only_edits = (addition.edits || has_same_comment) && lasts(before.end(), addition.end);
            if before.is_empty() || only_edits {
                return Ok(None);
            }
            names.push(BY_PORT);
        } else if let Some(stored) = stored
            && before.is_empty()
        {
            // A rule without holders comes from a port number, unless the user repeats an older `allow PROFILE --comment TEXT`.
            if has_same_comment {
                return Ok(None);
            }
            after.add(BY_PORT, Periods::of(stored).end());
        }

        for name in names_with(&self.replaced, id.ports) {
            after.remove(name);
        }
        for name in names {
            after.add(name, addition.end);
        }
        Ok((after != before).then_some(after))
    }

    /// The holders that keep a rule after a removal. There are none if the command names the port itself.
    pub(super) fn after_removal(
        &self,
        source: &dyn Source,
        id: &RuleId,
        stored: &AnyResource,
        now: Time,
    ) -> Result<Holders, PlanError> {
        if names_with(&self.named, id.ports).next().is_none() {
            return Ok(Holders::default());
        }

        let mut holders = self.holders(source, id, stored)?;
        for profile in &self.named {
            holders.remove(&profile.name);
        }
        holders.0.retain(|_, end| end.is_none_or(|end| now < end));
        Ok(holders)
    }

    /// Whether the comment of a rule is the name of a profile that the command names.
    pub(super) fn names_comment_of(&self, rule: &AnyResource) -> bool {
        self.named.iter().any(|profile| has_comment(rule, &profile.name))
    }

    /// The holders of a stored rule. Without an annotation, a profile is a holder if the rule for any of its ports has its name as the
    /// comment.
    fn holders(&self, source: &dyn Source, id: &RuleId, stored: &AnyResource) -> Result<Holders, PlanError> {
        let mut holders = Holders::recorded(stored);
        if !holders.is_empty() {
            return Ok(holders);
        }

        for profile in self.named.iter().chain(&self.others).filter(|one| one.ports.contains(&id.ports)) {
            for ports in &profile.ports {
                if let Some(rule) = source.get(&RuleId { ports: *ports, ..id.clone() }.key())?
                    && has_comment(&rule, &profile.name)
                {
                    holders.add(&profile.name, Periods::of(&rule).end());
                    break;
                }
            }
        }
        Ok(holders)
    }
}

impl Holders {
    /// The holders in the annotation. Anybody can write it, so a damaged one counts as missing.
    pub(crate) fn recorded(rule: &AnyResource) -> Holders {
        let text = rule.meta().annotations.get(NEEDED_BY);
        let ends: BTreeMap<String, Option<u64>> =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();

        Holders(ends.into_iter().map(|(name, end)| (name, end.map(Time))).collect_map())
    }

    pub(super) fn record(&self, rule: &mut AnyResource) {
        let ends = self.0.iter().map(|(name, end)| (name.as_str(), end.map(|end| end.0)));

        rule.meta_mut()
            .annotations
            .insert(NEEDED_BY.to_owned(), serde_json::Value::from_iter(ends).to_string());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the last holder ends. `None` if one of them is permanent.
    pub(super) fn end(&self) -> Option<Time> {
        self.0.values().try_fold(Time(0), |latest, end| Some(latest.max((*end)?)))
    }

    pub(super) fn profile_names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str).filter(|name| *name != BY_PORT)
    }

    /// Why the rule stays, as the end of a sentence.
    pub(super) fn reason(&self) -> String {
        let names = first_names(self.profile_names().map(quoted), NAMED_MAX);
        match self.profile_names().count() {
            0 => "it was also added by its port".to_owned(),
            1 => format!("the profile {names} needs it"),
            _ => format!("the profiles {names} need it"),
        }
    }

    /// Adds a holder. One that exists already keeps the later of its two ends.
    fn add(&mut self, name: &str, end: Option<Time>) {
        let known = self.0.entry(name.to_owned()).or_insert(end);
        if !lasts(*known, end) {
            *known = end;
        }
    }

    fn remove(&mut self, name: &str) {
        self.0.retain(|holder, _| key(holder) != key(name));
    }
}

/// The spelling of a name for comparisons. It needs no quotes in a shell: `nginx-full`.
pub fn key(name: &str) -> String {
    name.to_lowercase().replace(' ', "-")
}

/// Whether a rule has the name of this profile as its comment or among its holders.
pub fn is_of_profile(rule: &AnyResource, name: &str) -> bool {
    has_comment(rule, name) || Holders::recorded(rule).profile_names().any(|holder| key(holder) == key(name))
}

/// The names of the profiles that have exactly this port or range among their ports.
fn names_with(profiles: &[Profile], ports: Ports) -> impl Iterator<Item = &str> {
    profiles.iter().filter(move |profile| profile.ports.contains(&ports)).map(|profile| profile.name.as_str())
}

fn has_comment(rule: &AnyResource, name: &str) -> bool {
    comment(rule).is_some_and(|comment| key(comment) == key(name))
}

fn comment(rule: &AnyResource) -> Option<&str> {
    rule.meta().annotations.get(COMMENT).map(String::as_str)
}
