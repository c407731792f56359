//! Reads the objects for the warnings, as they are after a write. A real write is in the store already. The operations of a dry run are
//! not, so they are laid over the stored objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_cluster::records::{self, reported_addresses};
use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_resources::{AnyResource, Kind, ReportedAddresses, ResourceKey, Unknown};
use appliance_storage::{Key, Op, Reader};
use serde::de::DeserializeOwned;

use super::decoded::{ObjectCache, SETS, decode};
pub(crate) use super::labelled::Labelled;
use super::labelled::Metadata;
use crate::stored::prefix;

/// Upper limit for the objects of one kind that a write reads for its warnings. With more, the warnings that need them are left out.
pub(super) const OBJECTS_MAX: usize = 50_000;

pub(crate) struct Objects<'a> {
    reader: &'a Reader,
    /// The new values of a dry run; `None` for deleted objects.
    unstored: BTreeMap<&'a Key, Option<&'a [u8]>>,
    labelled: ObjectCache<Labelled>,
}

impl<'a> Objects<'a> {
    pub(crate) fn new(reader: &'a Reader, unstored: &'a [Op]) -> Objects<'a> {
        let change = |op: &'a Op| match op {
            Op::Put { key, value } => Some((key, Some(value.as_slice()))),
            Op::Delete { key } => Some((key, None)),
            Op::Get { .. } => None,
        };
        Objects {
            reader,
            unstored: unstored.iter().filter_map(change).collect_map(),
            labelled: ObjectCache::default(),
        }
    }

    /// Uses a cache with the objects that earlier writes have decoded.
    pub(super) fn with_decoded(self, labelled: &ObjectCache<Labelled>) -> Objects<'a> {
        Objects { labelled: labelled.clone(), ..self }
    }

    /// One object. `None` if it does not exist or cannot be read.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &ResourceKey) -> Option<T> {
        let key = Key::from(key.path());
        match self.unstored.get(&key) {
            Some(value) => decode((*value)?),
            None => decode(&self.reader.get(&key).ok()??.value),
        }
    }

    /// Like [`Objects::get`], but decodes the whole object into the type of its kind.
    pub(crate) fn resource(&self, key: &ResourceKey) -> Option<AnyResource> {
        AnyResource::from_value(self.get(key)?, Unknown::Keep).ok()
    }

    /// All objects of a kind, in the order of their names. `None` if there are more than `max`, or if they cannot be read.
    pub(super) fn labelled(&self, kind: Kind, max: usize) -> Option<Vec<Arc<Labelled>>> {
        self.all_from(&self.labelled, kind, max)
    }

    /// Like [`Objects::labelled`], but from a cache with other fields of the objects.
    pub(super) fn all_from<T: AsRef<Metadata> + Default + DeserializeOwned>(
        &self,
        decoded: &ObjectCache<T>,
        kind: Kind,
        max: usize,
    ) -> Option<Vec<Arc<T>>> {
        Some(self.with_unstored::<T, _>(kind, decoded.all(self.reader, kind, max)?))
    }

    /// The number of stored objects of a kind, but at most one more than `max`. It reads no object.
    pub(super) fn count(&self, kind: Kind, max: usize) -> usize {
        self.reader.count(&prefix(kind), max + 1)
    }

    /// The size of the objects of a kind: the stored ones, and those of a dry run. It reads no object.
    pub(super) fn bytes(&self, kind: Kind) -> u64 {
        let unstored = self.unstored_of(kind).filter_map(|(_, value)| value);

        self.reader.bytes(&prefix(kind)) + unstored.map(|value| value.len() as u64).sum::<u64>()
    }

    /// Whether one of the stored network sets with this label passes a test. The other sets cost no time.
    pub(super) fn has_set_with(
        &self,
        label: (&str, &str),
        max: usize,
        test: impl Fn(&Arc<Labelled>) -> bool,
    ) -> bool {
        let passes = |key: &Key, set: &Arc<Labelled>| !self.unstored.contains_key(key) && test(set);

        SETS.into_iter().any(|kind| self.labelled.any_with_label(self.reader, kind, max, label, passes))
    }

    /// All objects of a kind with few objects, which are decoded at each call.
    pub(crate) fn all<T: DeserializeOwned>(&self, kind: Kind) -> Option<Vec<T>> {
        let (_, records) = self.reader.list(&prefix(kind)).ok()?;
        let stored = records.into_iter().filter_map(|record| Some((record.key, decode(&record.value)?)));

        Some(self.with_unstored::<T, T>(kind, stored.collect()))
    }

    /// Applies the changes of a dry run to the stored objects of a kind.
    fn with_unstored<T: DeserializeOwned, U: From<T>>(&self, kind: Kind, mut all: Vec<(Key, U)>) -> Vec<U> {
        if self.unstored_of(kind).next().is_some() {
            all.retain(|(key, _)| !self.unstored.contains_key(key));
            for (key, value) in self.unstored_of(kind) {
                all.extend(value.and_then(decode::<T>).map(|object| (key.clone(), object.into())));
            }
            all.compact_sort_by(|(one, _), (other, _)| one.cmp(other));
        }
        all.into_iter().map(|(_, object)| object).collect()
    }

    fn unstored_of(&self, kind: Kind) -> impl Iterator<Item = (&'a Key, Option<&'a [u8]>)> {
        let prefix = prefix(kind);
        self.unstored
            .iter()
            .filter(move |(key, _)| key.starts_with(&prefix))
            .map(|(key, value)| (*key, *value))
    }

    /// The addresses that hosts report for their endpoints. `None` if they cannot be read.
    pub(crate) fn reported_addresses(&self) -> Option<ReportedAddresses> {
        reported_addresses::all(self.reader).ok()
    }
}

impl Objects<'_> {
    /// Whether the cluster has a member with this name, or an endpoint of a host with this name. Also true if the endpoints cannot be read.
    pub(crate) fn has_host(&self, name: &str) -> bool {
        self.reader.contains(&records::name_key(name))
            || self
                .labelled(Kind::HostEndpoint, OBJECTS_MAX)
                .is_none_or(|endpoints| endpoints.iter().any(|endpoint| endpoint.spec.node == name))
    }
}
