//! Knows the members of long sets without reading them back, which takes the kernel 16 s for 500,000 networks.
//!
//! The kernel announces each change of a set. So a long set has the members that this process has committed, unless it is in *doubt*:
//!
//! | cause | doubt | consequence |
//! |---|---|---|
//! | another process has changed its members | `Changed` | the next audit reads them |
//! | announcements were lost, or the node was stopped | `Unchecked` | a thread reads them, and changes do not wait for it |
//!
//! A process that ends without doubts leaves a *seal* in the run directory. If nothing is committed until the next start, that start has
//! no doubts either. A set that another process has emptied needs none of this, because it is no longer long and each audit reads it.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::Duration;

use appliance_resources::compact::CollectMap;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tracing::debug;

use crate::nft::actual::{Actual, ActualSet, LONG_SET_MEMBERS, Outline};
use crate::nft::{Elements, Nft, NftError, Operation, Set};

/// The time from a doubt to its check. At a start, the first change of the kernel comes in between, which would spoil the check.
const CHECK_DELAY: Duration = Duration::from_secs(2);
/// The shortest time from one check to the next, for a host that loses announcements again and again.
const CHECK_PAUSE: Duration = Duration::from_secs(180);

/// The name of the seal in the run directory.
const SEAL_FILE: &str = "long-sets";

/// The members of sets, by the name of the set.
pub(super) type Members = BTreeMap<String, Elements>;

/// Why a set may have other members than the cache says. The later variant is the stronger one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    Unchecked,
    Changed,
}

/// The doubts about the sets of the table.
#[derive(Default)]
pub(super) struct LongSets {
    /// It can also name short sets, until the next audit.
    doubts: BTreeMap<String, Doubt>,
    /// When the unchecked sets are read; `None` if that is not planned yet.
    check_at: Option<Instant>,
    last_check: Option<Instant>,
    running: Option<Check>,
}

/// Sets that a thread is reading. A new doubt about them needs a check of its own.
struct Check {
    names: Vec<String>,
    result: BoxFuture<'static, Result<Actual, NftError>>,
}

impl LongSets {
    /// The members of the long sets in a table. Clones share the members, so this is cheap.
    pub(super) fn members(table: &Actual) -> Members {
        let long = |(name, set): (&String, &ActualSet)| Some((name.clone(), long_set(set)?.elements.clone()));
        table.sets.iter().filter_map(long).collect_map()
    }

    pub(super) fn doubt<'a>(&mut self, sets: impl IntoIterator<Item = &'a String>, doubt: Doubt) {
        for name in sets {
            let known = self.doubts.entry(name.clone()).or_insert(doubt);
            *known = doubt.max(*known);
        }
    }

    pub(super) fn is_in_doubt(&self, set: &str) -> bool {
        self.doubts.contains_key(set)
            || self.running.iter().flat_map(|check| &check.names).any(|name| name == set)
    }

    /// Returns all doubts, including those of a check that has not ended.
    pub(super) fn into_doubts(mut self) -> BTreeMap<String, Doubt> {
        let running = self.running.take().map(|check| check.names).unwrap_or_default();

        self.doubt(&running, Doubt::Unchecked);
        self.doubts
    }

    /// Gives the long sets of an outline the `expected` members. It reads those that have none there, or that have changed.
    pub(super) async fn complete(
        &mut self,
        nft: &mut impl Nft,
        Outline { mut table, unread }: Outline,
        mut expected: Members,
    ) -> Result<Actual, NftError> {
        expected.retain(|name, _| unread.contains(name) && self.doubts.get(name) != Some(&Doubt::Changed));

        let mut part = Actual::default();
        for name in unread {
            let Some(ActualSet::Unreadable(empty)) = table.sets.remove(&name) else { continue };
            match expected.get(&name).cloned() {
                Some(elements) => table.sets.insert(name, ActualSet::Known(Set { elements, ..empty })),
                None => part.sets.insert(name, ActualSet::Known(empty)),
            };
        }

        if !part.sets.is_empty() {
            match nft.read_members(part).await {
                Ok(read) => table.sets.extend(read.sets),
                // Another process may have deleted one of the sets since the outline.
                Err(error) => {
                    debug!("{error}");
                    table = nft.list().await?;
                    expected.clear();
                }
            }
        }

        // All other sets have just been read.
        self.doubts.retain(|name, _| expected.contains_key(name));
        Ok(table)
    }

    /// Returns the error to act on after a failed transaction. If it was to change a set in doubt, wrong members in the cache may be the
    /// cause. Then that set is read, and the change is tried again.
    pub(super) fn explain(&mut self, transaction: &[Operation], error: NftError) -> NftError {
        let changed = transaction.iter().filter_map(|operation| match operation {
            Operation::ChangeSet { name, .. } => Some(name),
            _ => None,
        });
        let has_doubt = changed.clone().any(|name| self.is_in_doubt(name));

        match error {
            NftError::Refused(reason) if !has_doubt => NftError::Refused(reason),
            NftError::Refused(reason) | NftError::Stale(reason) => {
                self.doubt(changed, Doubt::Changed);
                NftError::Stale(reason)
            }
            NftError::Interrupted(_) | NftError::Unavailable(_) => error,
        }
    }

    /// Begins or continues a check without waiting. Returns true if the check has ended, and a set differs from `cached`.
    pub(super) fn check(&mut self, nft: &mut impl Nft, cached: &Actual) -> bool {
        if self.running.is_none() {
            self.running = self.begin_check(nft, cached);
        }

        let Some(result) = self.running.as_mut().and_then(|check| (&mut check.result).now_or_never()) else {
            return false;
        };
        let mut names = self.running.take().map(|check| check.names).unwrap_or_default();
        self.last_check = Some(Instant::now());

        // A set also differs if this process has changed it during the check. The audit then finds no drift.
        let read = result.inspect_err(|error| debug!("{error}")).unwrap_or_default();
        names.retain(|name| read.sets.get(name) != cached.sets.get(name));
        self.doubt(&names, Doubt::Changed);
        !names.is_empty()
    }

    fn begin_check(&mut self, nft: &mut impl Nft, cached: &Actual) -> Option<Check> {
        let mut part = Actual::default();
        for (name, _) in self.doubts.iter().filter(|(_, doubt)| **doubt == Doubt::Unchecked) {
            if let Some(set) = cached.sets.get(name).and_then(long_set) {
                part.sets.insert(name.clone(), ActualSet::Known(Set::new(set.kind, Elements::new())));
            }
        }
        if part.sets.is_empty() {
            self.check_at = None;
            return None;
        }

        let now = Instant::now();
        let is_due = *self.check_at.get_or_insert(now + CHECK_DELAY) <= now;
        if !is_due || self.last_check.is_some_and(|last| now < last + CHECK_PAUSE) {
            return None;
        }

        self.check_at = None;
        self.doubts.retain(|name, _| !part.sets.contains_key(name));
        Some(Check { names: part.sets.keys().cloned().collect(), result: nft.read_members(part) })
    }
}

fn long_set(set: &ActualSet) -> Option<&Set> {
    let ActualSet::Known(set) = set else { return None };
    (set.elements.len() > LONG_SET_MEMBERS).then_some(set)
}

/// States that the long sets had certain members at one generation of the kernel. It is a hash of both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Seal(u64);

impl Seal {
    /// Another build of this program may calculate another hash, which only causes a check.
    pub(super) fn new(generation: u32, members: &Members) -> Seal {
        let mut hasher = DefaultHasher::new();
        generation.hash(&mut hasher);

        for (name, elements) in members {
            name.hash(&mut hasher);
            elements.iter().for_each(|element| element.hash(&mut hasher));
        }
        Seal(hasher.finish())
    }

    pub(super) fn read(run_dir: &Path) -> Option<Seal> {
        fs::read_to_string(run_dir.join(SEAL_FILE)).ok()?.parse().ok().map(Seal)
    }

    pub(super) fn write(self, run_dir: &Path) {
        if let Err(error) = fs::write(run_dir.join(SEAL_FILE), self.0.to_string()) {
            debug!("the next start will check the long sets, because {SEAL_FILE} cannot be written: {error}");
        }
    }
}
