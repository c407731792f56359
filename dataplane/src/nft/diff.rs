//! Finds the differences between the table in the kernel and the wanted one. `plan` decides their order.

use std::collections::BTreeMap;

use crate::nft::actual::{Actual, ActualChain, ActualHook, ActualSet};
use crate::nft::ruleset::{Chain, Delta, Ruleset, Set, SetKind, Verdict, VerdictMap};

/// What must change so that the table in the kernel equals the wanted one.
#[derive(Debug, Default, PartialEq)]
pub struct Changes<'a> {
    /// The table is missing.
    pub table_missing: bool,
    /// Sets to create.
    pub new_sets: BTreeMap<&'a str, &'a Set>,
    /// Sets whose members differ, each with the members to add and to remove.
    pub changed_sets: BTreeMap<&'a str, (SetKind, Delta)>,
    /// Sets with members that cannot be read. They are emptied and filled again.
    pub refilled_sets: BTreeMap<&'a str, &'a Set>,
    /// Maps to create.
    pub new_maps: Vec<&'a str>,
    /// Map elements to add or replace.
    pub map_elements: Vec<MapElement<'a>>,
    /// Map elements to delete: map and interface.
    pub stale_map_elements: Vec<(&'a str, &'a str)>,
    /// Chains to create.
    pub new_chains: BTreeMap<&'a str, &'a Chain>,
    /// Chains whose rules differ.
    pub changed_chains: BTreeMap<&'a str, &'a Chain>,
    /// Sets to delete.
    pub stale_sets: Vec<&'a str>,
    /// Maps to delete.
    pub stale_maps: Vec<&'a str>,
    /// Chains to delete, and whether they are base chains.
    pub stale_chains: Vec<(&'a str, bool)>,
    /// Kind and name of objects that this program never creates.
    pub foreign_objects: Vec<(&'a str, &'a str)>,
    /// Wanted objects that exist with another type. They can only be deleted and created again.
    pub wrong_type: Vec<&'a str>,
}

/// A map element to add or replace.
#[derive(Debug, PartialEq)]
pub struct MapElement<'a> {
    /// The name of the map.
    pub map: &'a str,
    /// The key.
    pub interface: &'a str,
    /// The value.
    pub verdict: &'a Verdict,
    /// Whether the key exists and must be deleted in the same transaction.
    pub replaces: bool,
}

/// Compares the table in the kernel with the wanted one.
pub fn diff<'a>(actual: &'a Actual, wanted: &'a Ruleset) -> Changes<'a> {
    let mut changes = Changes { table_missing: !actual.table, ..Changes::default() };

    // Each pass records the new and changed objects in `changes`, and returns the *stale* ones, which only the kernel has.
    changes.stale_sets =
        each_wanted(&actual.sets, &wanted.sets, |name, actual, set| changes.set(name, actual, set));
    changes.stale_maps =
        each_wanted(&actual.maps, &wanted.maps, |name, actual, map| changes.map(name, actual, map));
    let stale =
        each_wanted(&actual.chains, &wanted.chains, |name, actual, chain| changes.chain(name, actual, chain));
    changes.stale_chains =
        stale.into_iter().map(|name| (name, actual.chains[name].hook != ActualHook::None)).collect();
    changes.foreign_objects =
        actual.foreign_objects.iter().map(|(kind, name)| (&kind[..], &name[..])).collect();
    changes
}

impl<'a> Changes<'a> {
    /// Whether there are no differences.
    pub fn is_empty(&self) -> bool {
        *self == Changes::default()
    }

    fn set(&mut self, name: &'a str, actual: Option<&'a ActualSet>, wanted: &'a Set) {
        match actual {
            None => {
                self.new_sets.insert(name, wanted);
            }
            // The members of a timed set are not part of the ruleset, so they are not compared.
            Some(ActualSet::Known(set)) if set.has_type_of(wanted) && wanted.timed => {}
            Some(ActualSet::Known(set)) if set.has_type_of(wanted) => {
                let delta = wanted.elements.delta_from(&set.elements);
                if !delta.is_empty() {
                    self.changed_sets.insert(name, (wanted.kind, delta));
                }
            }
            Some(ActualSet::Unreadable(set)) if set.has_type_of(wanted) => {
                self.refilled_sets.insert(name, wanted);
            }
            Some(_) => self.wrong_type.push(name),
        }
    }

    /// Compares one verdict map. `actual` is `Some(None)` if a map with this name has another type.
    fn map(&mut self, name: &'a str, actual: Option<&'a Option<VerdictMap>>, wanted: &'a VerdictMap) {
        let known = match actual {
            None => {
                self.new_maps.push(name);
                None
            }
            Some(Some(elements)) => Some(elements),
            Some(None) => return self.wrong_type.push(name),
        };
        for (interface, verdict) in wanted {
            let now = known.and_then(|elements| elements.get(interface));
            if now != Some(verdict) {
                self.map_elements.push(MapElement { map: name, interface, verdict, replaces: now.is_some() });
            }
        }

        let stale =
            known.into_iter().flat_map(|elements| elements.keys()).filter(|key| !wanted.contains_key(*key));
        self.stale_map_elements.extend(stale.map(|interface| (name, &interface[..])));
    }

    fn chain(&mut self, name: &'a str, actual: Option<&ActualChain>, wanted: &'a Chain) {
        match actual {
            None => {
                self.new_chains.insert(name, wanted);
            }
            Some(chain) if chain.hook != wanted.hook.into() => self.wrong_type.push(name),
            Some(chain) => {
                let same = chain.rules.len() == wanted.rules.len()
                    && chain.rules.iter().zip(wanted.rules.iter()).all(|(rule, wanted)| rule.is(wanted));
                if !same {
                    self.changed_chains.insert(name, wanted);
                }
            }
        }
    }
}

/// Walks both sorted maps in one pass, and calls `each` with every wanted object and the actual object of the same name. Returns the names
/// of the actual objects that are not wanted.
fn each_wanted<'a, A, W>(
    actual: &'a BTreeMap<String, A>,
    wanted: &'a BTreeMap<String, W>,
    mut each: impl FnMut(&'a str, Option<&'a A>, &'a W),
) -> Vec<&'a str> {
    let (mut actual, mut stale) = (actual.iter().peekable(), Vec::new());
    for (name, wanted) in wanted {
        while let Some(unwanted) = actual.next_if(|(other, _)| *other < name) {
            stale.push(unwanted);
        }
        let same_name = actual.next_if(|(other, _)| *other == name);
        each(name, same_name.map(|(_, object)| object), wanted);
    }
    stale.into_iter().chain(actual).map(|(name, _)| name.as_str()).collect()
}
