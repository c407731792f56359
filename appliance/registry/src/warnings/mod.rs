//! Warnings about writes that are accepted, but will surprise the operator: a host stays open, its administrator loses
//! access, or a rule has no effect.
//!
//! [`after_write`] is called once for each write, also for a dry run. It judges the state after the whole write, so the order of
//! the objects in a transaction does not matter. Its files check one subject each; they only read.

mod decoded;
pub(crate) mod endpoints;
pub(crate) mod felix_configuration;
mod kept;
mod labelled;
pub(crate) mod objects;
mod policy_order;
mod relays;
pub(crate) mod rules;
pub(crate) mod selectors;
#[cfg(test)]
mod tests;
pub mod unprotected;

use std::collections::BTreeSet;

use appliance_planner::list_source;
use appliance_resources::protection::endpoint_key;
use appliance_resources::rule::overlap::Comparer;
use appliance_resources::{Kind, Message, ResourceKey};
use appliance_storage::{Key, Op, Reader};

pub use self::felix_configuration::SshPorts;
pub use self::kept::Kept;
use self::objects::Objects;
use self::selectors::Matcher;
use crate::open_trial;

/// More warnings hide the important ones.
pub const WARNINGS_MAX: usize = 32;

/// The warnings about the `written` objects, the most important ones first. `unstored` has the changes of a dry run, which are
/// not in the store.
pub fn after_write(
    reader: &Reader,
    kept: &Kept,
    unstored: &[Op],
    written: &[ResourceKey],
    ssh_ports: &SshPorts<'_>,
) -> Vec<Message> {
    let objects = Objects::new(reader, unstored).with_decoded(&kept.labelled);
    let written = Written(written.iter().collect());
    let mut warnings = felix_configuration::check(&objects, &written, ssh_ports);
    warnings.extend(relays::check(reader, &objects, &written).map(Message::from));
    warnings.extend(endpoints::first_workload(&objects, &written).map(Message::from));
    warnings.extend(endpoints::check(&objects, &written));
    if written.of_kind(Kind::ListSource).any(|key| objects.resource(key).is_some()) {
        warnings.push(list_source::READABLE.into());
    }

    let matcher = Matcher::new(&objects);
    warnings.extend(selectors::check(&objects, &written, &matcher));
    warnings.extend(rules::check(&objects, &written, &matcher, &Comparer::default()));
    warnings
}

/// The warnings about rules that lose to another policy, where one of the two policies is `written`.
///
/// This compares only the text of the policies, which is fast enough for each write. `ctl` instead asks the evaluator once for all
/// of its writes ([`appliance_analysis::effects`]).
pub fn overridden_rules(
    reader: &Reader,
    kept: &Kept,
    unstored: &[Op],
    written: &[ResourceKey],
) -> Vec<String> {
    let objects = Objects::new(reader, unstored).with_decoded(&kept.labelled);
    let written = Written(written.iter().collect());

    policy_order::check(&objects, &kept.policies, &written, &Matcher::new(&objects), &Comparer::default())
}

/// Warns that the hosts enforce the open trial's version of an object, although a write has just confirmed the stored version. A write that
/// changes such an object is refused instead.
pub fn overridden_by_trial(reader: &Reader, unchanged: &ResourceKey) -> Option<Message> {
    // The labels of a Node have their effect through its protection.
    let key = if unchanged.kind == Kind::Node { endpoint_key(&unchanged.name) } else { unchanged.clone() };
    let trial = open_trial::read(reader).ok()??.value;
    let is_tried = trial.changes(&Key::from(key.path()));
    is_tried.then(|| {
        let text = format!(
            "the hosts enforce {key} as trial {} has it, which this write does not change",
            trial.name
        );
        Message::from(text).about(&key, "")
    })
}

/// The notes about kinds without an effect on packets.
pub fn notes<'a>(written: impl Iterator<Item = &'a ResourceKey>) -> Vec<Message> {
    let kinds: BTreeSet<Kind> = written.map(|key| key.kind).collect();
    kinds.into_iter().filter_map(Kind::note).map(Message::from).collect()
}

/// The objects of a write.
struct Written<'a>(BTreeSet<&'a ResourceKey>);

impl Written<'_> {
    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &ResourceKey> {
        self.0.iter().copied().filter(move |key| key.kind == kind)
    }

    fn contains(&self, key: &ResourceKey) -> bool {
        self.0.contains(key)
    }
}

/// The beginning of a warning about these objects, with the verb `one` or `many`: `HostEndpoint(a) has` or `HostEndpoint(a) and 2 others
/// have`.
fn subject(keys: &[&ResourceKey], one: &str, many: &str) -> Message {
    let Some((first, others)) = keys.split_first() else { return Message::default() };
    let text = match others.len() {
        0 => format!("{first} {one}"),
        1 => format!("{first} and 1 other {many}"),
        count => format!("{first} and {count} others {many}"),
    };
    Message::from(text).about(first, "")
}
