//! Decides which changes the archive keeps after the store has compacted its history.
//!
//! Each revision has a [`Class`], and each class has its own count of changes that stay. So neither a block list that changes every minute
//! nor the bans of fail2ban push the edits of users out of the history. When the archive exceeds its size, the bans go first, then the
//! rewrites of large objects, and the small changes of policy last.

use std::collections::BTreeMap;

use appliance_cluster::records::{ARCHIVE, AUDIT};
use appliance_planner::list_source::PART_PREFIX;
use appliance_resources::{Kind, ResourceKey};
use appliance_storage::{Key, KeyChange, LARGE_VALUE_BYTES, Revision};

use crate::bans::records::net_in_key;

/// What a revision has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Policy that is small, new or deleted.
    Policy,
    /// Only rewrites of existing lists and large objects of policy. If such a change is dropped, a reader can still tell that a version of
    /// the object is missing.
    LargePolicy,
    /// Only bans.
    Ban,
    /// An administrative action.
    Audit,
    /// Other objects.
    Object,
    /// Only the cluster's own records.
    Internal,
}

/// The first revision of each class that stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retained {
    pub(crate) policy: Revision,
    /// This also applies to the large values in changes of other classes.
    pub(crate) large: Revision,
    pub(crate) objects: Revision,
    pub(crate) audit: Revision,
    pub(crate) bans: Revision,
}

impl Class {
    /// Classifies a revision by the keys that it has changed. `None` for the writes of the archive itself.
    pub fn of(changes: &[KeyChange]) -> Option<Class> {
        let is_large_rewrite = |change: &KeyChange| {
            change.existed
                && change.value_bytes.is_some_and(|bytes| bytes >= LARGE_VALUE_BYTES || is_list(&change.key))
        };

        let mut policy = changes.iter().filter(|change| is_policy(&change.key)).peekable();
        if policy.peek().is_some() {
            Some(if policy.all(is_large_rewrite) { Class::LargePolicy } else { Class::Policy })
        } else if changes.iter().any(|change| change.key.as_str() == Some(AUDIT)) {
            Some(Class::Audit)
        } else if changes.iter().any(|change| is_ban(&change.key)) {
            Some(Class::Ban)
        } else if changes.iter().any(|change| object_key(&change.key).is_some()) {
            Some(Class::Object)
        } else {
            changes.iter().any(|change| !is_archive(&change.key)).then_some(Class::Internal)
        }
    }

    /// A full archive drops the changes with the lowest importance first.
    fn importance(self) -> u8 {
        match self {
            Class::Ban => 0,
            Class::LargePolicy | Class::Internal => 1,
            Class::Object => 2,
            Class::Audit => 3,
            Class::Policy => 4,
        }
    }
}

impl Retained {
    /// Retains the newest `count` changes of each class. `Class::Object` has no count of its own: such a change stays while it is among the
    /// newest `count` revisions, not counting large rewrites and bans.
    pub(crate) fn newest(classes: &BTreeMap<Revision, Class>, count: usize) -> Retained {
        // The oldest of the newest `count` revisions whose class is counted. With fewer such revisions, all of them stay.
        let first = |is_counted: fn(Class) -> bool| {
            let mut counted = classes.iter().rev().filter(|(_, class)| is_counted(**class));
            counted.nth(count - 1).map_or(Revision::ZERO, |(revision, _)| *revision)
        };
        Retained {
            policy: first(|class| class == Class::Policy),
            large: first(|class| class == Class::LargePolicy),
            objects: first(|class| class != Class::LargePolicy && class != Class::Ban),
            bans: first(|class| class == Class::Ban),
            audit: first(|class| class == Class::Audit),
        }
    }

    /// Whether the archive keeps a change. No change stays that is older than the oldest retained change of policy.
    pub(crate) fn keeps(self, revision: Revision, class: Class) -> bool {
        revision >= self.policy
            && match class {
                Class::Policy => true,
                Class::LargePolicy => revision >= self.large,
                Class::Object => revision >= self.objects,
                Class::Audit => revision >= self.audit,
                Class::Ban => revision >= self.bans,
                Class::Internal => false,
            }
    }

    /// Retains less, until the records that stay have at most `bytes_max` bytes. Each record is given with its revision, its class and its
    /// size.
    pub(crate) fn within(self, records: &[(Revision, Class, u64)], bytes_max: u64) -> Retained {
        let mut kept: Vec<_> =
            records.iter().filter(|(revision, class, _)| self.keeps(*revision, *class)).collect();
        kept.sort_by_key(|(revision, class, _)| (class.importance(), *revision));

        // Drop the least important records first, and among those the oldest, by moving the first revision of their class past them.
        let mut retained = self;
        let mut bytes: u64 = kept.iter().map(|(.., bytes)| bytes).sum();
        for (revision, class, size) in kept {
            if bytes <= bytes_max {
                break;
            }
            let first = match class {
                Class::LargePolicy => &mut retained.large,
                Class::Object | Class::Internal => &mut retained.objects,
                Class::Audit => &mut retained.audit,
                Class::Ban => &mut retained.bans,
                Class::Policy => &mut retained.policy,
            };
            *first = revision.next();
            bytes -= size;
        }
        retained
    }
}

pub(crate) fn is_policy(key: &Key) -> bool {
    object_key(key).is_some_and(|key| Kind::POLICY.contains(&key.kind) && !key.names_ban())
}

/// Whether a key is that of a part of an address list. A list counts as large whatever its size, because it may be downloaded often.
fn is_list(key: &Key) -> bool {
    object_key(key).is_some_and(|key| key.kind == Kind::GlobalNetworkSet && key.name.starts_with(PART_PREFIX))
}

pub(crate) fn is_ban(key: &Key) -> bool {
    net_in_key(key).is_some()
}

pub(crate) fn is_archive(key: &Key) -> bool {
    key.as_bytes().starts_with(ARCHIVE.as_bytes())
}

fn object_key(key: &Key) -> Option<ResourceKey> {
    key.as_str().and_then(ResourceKey::parse)
}

#[cfg(test)]
mod tests {
    use super::Class::{Internal, LargePolicy, Object, Policy};
    use super::*;

    fn retained(policy: u64, large: u64, objects: u64) -> Retained {
        Retained {
            policy: Revision(policy),
            large: Revision(large),
            objects: Revision(objects),
            ..Retained::default()
        }
    }

    #[test]
    fn large_rewrites_do_not_count_against_other_changes() {
        let classes =
            [Policy, Policy, Object, Policy, Internal, LargePolicy, LargePolicy, LargePolicy, LargePolicy];
        assert_eq!(Retained::newest(&(1..).map(Revision).zip(classes).collect(), 3), retained(1, 7, 3));
    }

    #[test]
    fn other_changes_do_not_count_against_administrative_actions() {
        let classes = [Class::Audit, Object, Object, Object, Internal];
        let retained = Retained::newest(&(1..).map(Revision).zip(classes).collect(), 2);
        assert!(retained.keeps(Revision(1), Class::Audit) && !retained.keeps(Revision(2), Object));
    }

    #[test]
    fn large_records_are_removed_first_and_policy_last() {
        let records = [(1, Policy, 10), (2, LargePolicy, 100), (3, Object, 10), (4, LargePolicy, 100)];
        let records = records.map(|(revision, class, bytes)| (Revision(revision), class, bytes));
        let within = |bytes| Retained::default().within(&records, bytes);
        assert_eq!(
            [220, 219, 20, 19, 9].map(within),
            [retained(0, 0, 0), retained(0, 3, 0), retained(0, 5, 0), retained(0, 5, 4), retained(2, 5, 4)]
        );
    }
}
