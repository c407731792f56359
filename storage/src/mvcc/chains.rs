//! Keeps track of delta chains. A large value that changes a little is stored as a delta from its previous value. Reading it then needs a
//! *chain* of entries in the history: the last whole value, and all deltas after it.
//!
//! Normally an entry is *superseded* by the next write of its key, and compaction can then delete it. The entries of a chain are superseded
//! together, when the key is deleted or gets a whole value again. So each retained revision can be read, and compaction needs no knowledge
//! of deltas.

use std::{collections::BTreeMap, iter};

use crate::{
    delta::DELTAS_MAX,
    key::Key,
    mvcc::entry::{Location, Superseded},
    revision::Revision,
};

/// What it costs to store and to read a delta, in addition to its bytes.
const DELTA_OVERHEAD_BYTES: usize = 256;

/// For each key whose newest entry is a delta, the earlier entries of its chain, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Chains(BTreeMap<Key, Vec<Location>>);

impl Chains {
    /// A delta has replaced the entry `base`.
    pub(crate) fn extend(&mut self, key: &Key, base: Location) {
        self.0.entry(key.clone()).or_default().push(base);
    }

    /// A whole value or a deletion has replaced the entry `last`. Returns the entries that are superseded now.
    pub(crate) fn end(
        &mut self,
        key: &Key,
        last: Location,
        by: Revision,
        value_bytes: u32,
    ) -> impl Iterator<Item = Superseded> + use<> {
        let earlier = self.0.remove(key).unwrap_or_default();

        // The size of the value counts once, for the first entry.
        let sizes = iter::once(value_bytes).chain(iter::repeat(0));
        earlier.into_iter().chain([last]).zip(sizes).map(move |(entry, bytes)| Superseded {
            by,
            entry,
            bytes,
        })
    }

    /// The entries before the newest one that a current record needs.
    pub(crate) fn bases(&self, key: &Key) -> &[Location] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }
}

/// The size of a record's value, and of its chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    pub(crate) value_bytes: u32,
    /// The cost of all deltas since the last whole value; 0 if there is none.
    chain_cost: u32,
}

impl Footprint {
    pub(crate) fn whole(value_bytes: usize) -> Footprint {
        Footprint { value_bytes: saturated(value_bytes), chain_cost: 0 }
    }

    /// The footprint after one more delta. Each delta costs at least a share of the value, so that a chain ends after about [`DELTAS_MAX`].
    pub(crate) fn with_delta(self, value_bytes: usize, delta_bytes: usize) -> Footprint {
        let cost = (delta_bytes + DELTA_OVERHEAD_BYTES).max(value_bytes / DELTAS_MAX);
        Footprint {
            value_bytes: saturated(value_bytes),
            chain_cost: self.chain_cost.saturating_add(saturated(cost)),
        }
    }

    /// Whether the deltas cost more than a whole value, which is then stored instead of the last one.
    pub(crate) fn is_chain_too_long(self) -> bool {
        self.chain_cost > self.value_bytes
    }
}

pub(crate) fn saturated(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
