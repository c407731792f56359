//! A summary of a table, to compare a saved script with a listing.
//!
//! After a restart, the last enforced ruleset is known only as a script. Script and listing both have the members of
//! sets and maps, and the fingerprints of the rules in each chain. Only scripts from [`script::boot`] can be
//! summarized, also in `steps` and with the changes that `saved_ruleset` appends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use appliance_resources::compact::CollectMap;
use ipnet::IpNet;

use crate::nft::actual::{Actual, ActualHook, ActualSet, Difference, LONG_SET_MEMBERS, compare};
use crate::nft::fingerprint::Fingerprint;
use crate::nft::ruleset::{DNS, Element, Elements, Set};
use crate::nft::{script, steps};

/// Stands for content that cannot be read.
const UNREADABLE: &str = "?";

/// The content of each object by its kind and name, such as `chain input`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableSummary(BTreeMap<String, Content>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Content {
    /// All lines except that of the members.
    lines: Vec<String>,
    /// The members that are addresses or networks.
    nets: Elements,
    other_members: BTreeSet<String>,
}

impl Content {
    fn of_set(set: &Set) -> Content {
        // Only a set of addresses can be long, and sharing its members is faster than writing and parsing them.
        let has_nets = !set.timed && set.elements.iter().next().is_some_and(|first| first.net().is_some());
        if !has_nets {
            return Content::from_iter(script::set_lines(set));
        }
        Content { lines: script::set_declaration(set), nets: set.elements.clone(), ..Content::default() }
    }

    fn push(&mut self, line: &str) {
        match line.strip_prefix("elements = ") {
            Some(members) => self.change_members(members, true),
            None => self.lines.push(fingerprint_or_text(line)),
        }
    }

    /// Adds or removes a list of members, such as `{ 10.0.0.0/8, 192.0.2.1 }`. A line of a step has no braces.
    fn change_members(&mut self, list: &str, adds: bool) {
        let members = list.trim_matches(['{', '}', ' ', ',']).split(", ").filter(|member| !member.is_empty());

        for member in members {
            let net = if member.contains('/') {
                member.parse().ok()
            } else {
                member.parse::<IpAddr>().ok().map(IpNet::from)
            };
            match net.map(Element::Net) {
                Some(net) if adds => self.nets.insert(net),
                Some(net) => self.nets.remove(&net),
                None if adds => self.other_members.insert(member.to_owned()),
                None => self.other_members.remove(member),
            };
        }
    }
}

impl FromIterator<String> for Content {
    fn from_iter<I: IntoIterator<Item = String>>(lines: I) -> Content {
        let mut content = Content::default();
        for line in lines {
            content.push(&line);
        }
        content
    }
}

impl TableSummary {
    /// Summarizes a script.
    pub fn of_script(script: &str) -> TableSummary {
        let mut summary = TableSummary::default();
        // The set, map or chain whose block is open. Blocks are indented by two spaces, and appended commands are not.
        let mut object: Option<(String, Content)> = None;
        for (line, step) in script.lines().map(steps::split_mark) {
            match (&mut object, line.strip_prefix("  ")) {
                (Some((_, content)), Some(members)) if step.is_some() => {
                    content.change_members(members.trim_start().trim_start_matches("elements ="), true);
                }
                (None, Some(begin)) => {
                    object = begin.strip_suffix(" {").map(|name| (name.to_owned(), Content::default()))
                }
                (Some(_), Some("}")) => summary.0.extend(object.take()),
                (Some((_, content)), Some(inner)) => content.push(inner.trim_start()),
                (_, None) => summary.apply(line),
            }
        }
        summary
    }

    /// Applies a command that was appended to the script. A `flush` is ignored, because the new content of the object or its deletion
    /// always follows.
    fn apply(&mut self, command: &str) {
        let words: Vec<&str> = command.splitn(6, ' ').collect();
        match words[..] {
            ["delete", kind, "inet", _table, name] => {
                self.0.remove(&format!("{kind} {name}"));
            }
            [verb, "element", "inet", _table, name, members] => {
                self.0.entry(format!("set {name}")).or_default().change_members(members, verb == "add");
            }
            _ => {}
        }
    }

    /// Summarizes the table in the kernel.
    pub fn of_actual(actual: &Actual) -> TableSummary {
        let mut objects = BTreeMap::new();
        for (name, set) in &actual.sets {
            let content = match set {
                ActualSet::Known(set) => Content::of_set(set),
                ActualSet::Unreadable(_) | ActualSet::Unknown => Content::from_iter([UNREADABLE.to_owned()]),
            };
            objects.insert(format!("set {name}"), content);
        }
        for (name, map) in &actual.maps {
            let lines = map.as_ref().map_or_else(|| vec![UNREADABLE.to_owned()], script::map_lines);
            objects.insert(format!("map {name}"), Content::from_iter(lines));
        }
        for (name, chain) in &actual.chains {
            let hook = match &chain.hook {
                ActualHook::None => None,
                ActualHook::Known(hook) => Some(script::hook(hook)),
                ActualHook::Unknown => Some(UNREADABLE.to_owned()),
            };
            let rule = |fingerprint: Option<Fingerprint>| {
                fingerprint.map_or_else(|| UNREADABLE.to_owned(), |fingerprint| fingerprint.to_string())
            };
            let rules = chain.rules.iter().map(|known| rule(known.fingerprint()));
            objects.insert(format!("chain {name}"), hook.into_iter().chain(rules).collect());
        }
        objects.extend(
            actual.foreign_objects.iter().map(|(kind, name)| (format!("{kind} {name}"), Content::default())),
        );
        TableSummary(objects)
    }

    /// The same without the objects for DNS names, of which the saved script has only some.
    #[must_use]
    pub(crate) fn without_dns(mut self) -> TableSummary {
        self.0.retain(|object, _| !object.split_once(' ').is_some_and(|(_, name)| name.starts_with(DNS)));
        self
    }

    /// The members of each long set.
    pub(crate) fn into_long_sets(self) -> BTreeMap<String, Elements> {
        let long = self.0.into_iter().filter(|(_, content)| content.nets.len() > LONG_SET_MEMBERS);
        long.filter_map(|(object, content)| Some((object.strip_prefix("set ")?.to_owned(), content.nets)))
            .collect_map()
    }

    /// The differences of `listed` to `self`, in words.
    pub fn differences(&self, listed: &TableSummary) -> Vec<Difference> {
        compare("", &self.0, &listed.0, PartialEq::eq)
    }

    /// Whether `listed` has lost all rules, or all interfaces in verdict maps.
    pub fn was_emptied(&self, listed: &TableSummary) -> bool {
        let emptied = |kind| self.has_content(kind) && !listed.has_content(kind);
        emptied("chain ") || emptied("map ")
    }

    /// Whether any object of this kind has a rule or an interface. Base chains and maps begin with a `type` line.
    fn has_content(&self, kind: &str) -> bool {
        let mut objects = self.0.iter().filter(|(name, _)| name.starts_with(kind));
        objects.any(|(_, content)| {
            !content.other_members.is_empty() || content.lines.iter().any(|line| !line.starts_with("type "))
        })
    }
}

/// The fingerprint of a rule; other lines as they are.
fn fingerprint_or_text(line: &str) -> String {
    let comment = line.strip_suffix('"').and_then(|line| line.rsplit_once(" comment \""));
    let fingerprint = comment.and_then(|(_, comment)| Fingerprint::parse(comment));
    fingerprint.map_or_else(|| line.to_owned(), |fingerprint| fingerprint.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::Operation;
    use crate::nft::ruleset::{
        Chain, Expr, Family, Hook, HookPoint, Rule, Ruleset, SetKind, Verdict, VerdictMap,
    };

    fn ruleset() -> Ruleset {
        let mut ruleset = Ruleset::new("t");
        let elements = ["10.0.0.0/8", "192.0.2.1/32"].map(|net| Element::Net(net.parse().unwrap()));
        let nets = Set::new(SetKind::Nets(Family::V4), elements.into_iter().collect());
        ruleset.sets.insert("nets".into(), nets);
        let elements = [("eth0".to_owned(), Verdict::Goto("c".into()))].into();
        ruleset.maps.insert("m".into(), elements);
        ruleset.maps.insert("none".into(), VerdictMap::new());
        let hook = Hook::filter(HookPoint::Input, -5);
        ruleset.chains.insert("c".into(), Chain::new(vec![Rule::new("hep/e drop", vec![Expr::drop()])]));
        ruleset.chains.insert("input".into(), Chain::base(hook, vec![Rule::new("", vec![Expr::accept()])]));
        ruleset
    }

    /// The summary after another process changed the table.
    fn after(operation: Operation) -> TableSummary {
        let mut actual = Actual::committed(&ruleset());
        actual.replay(&[operation]);
        TableSummary::of_actual(&actual)
    }

    #[test]
    fn script_and_its_table_have_the_same_summary() {
        let saved = TableSummary::of_script(&script::boot(&ruleset()));
        assert_eq!(saved, TableSummary::of_actual(&Actual::committed(&ruleset())));
        assert_eq!(saved.0.len(), 5);
    }

    #[test]
    fn changed_and_emptied_tables_are_recognized() {
        let saved = TableSummary::of_script(&script::boot(&ruleset()));
        let changes = |listed: &TableSummary| {
            saved.differences(listed).into_iter().map(|difference| difference.0).collect::<Vec<_>>()
        };
        let flushed = after(Operation::FlushChain { name: "c".into() });
        assert_eq!(changes(&flushed), ["chain c was changed"]);
        assert!(!saved.was_emptied(&flushed), "another chain still has its rules");
        let unmapped = after(Operation::DeleteMapElement { map: "m".into(), interface: "eth0".into() });
        assert_eq!(changes(&unmapped), ["map m was changed"]);
        assert!(
            saved.was_emptied(&unmapped)
                && saved.was_emptied(&TableSummary::default())
                && !saved.was_emptied(&saved)
        );
        assert_eq!(changes(&after(Operation::AddMap { name: "x".into() })), ["map x was added"]);
        assert_eq!(changes(&after(Operation::DeleteMap { name: "none".into() })), ["map none was deleted"]);
    }
}
