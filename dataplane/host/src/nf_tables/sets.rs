//! Decodes the sets and maps in the tables of other programs, and turns their elements into ranges of keys. The numbers are those of
//! `linux/netfilter/nf_tables.h`.

use super::expression::{Verdict, decode_value};
use super::fields::{Range, before};
use crate::netlink::wire::{attribute, attributes, be32};

/// `NFT_SET_INTERVAL`, `NFT_SET_TIMEOUT`, `NFT_SET_EVAL` and `NFT_SET_CONCAT`.
const HAS_INTERVALS: u32 = 0x04;
const HAS_TIMEOUTS: u32 = 0x10;
const IS_DYNAMIC: u32 = 0x20;
const IS_CONCATENATED: u32 = 0x80;

/// The attributes `NFTA_SET_ELEM_*`.
pub(super) const KEY: u16 = 1;
const DATA: u16 = 2;
const FLAGS: u16 = 3;
const KEY_END: u16 = 10;

/// `NFT_SET_ELEM_INTERVAL_END`.
const ENDS_INTERVAL: u32 = 1;

/// A larger set counts as unknown. kube-proxy has one element for each address and port of a service.
const ELEMENTS_MAX: usize = 65_536;

/// A set or a map.
#[derive(Debug)]
pub(super) struct Set {
    flags: u32,
    /// Sorted by key. `None` if they are not known.
    pub(super) elements: Option<Vec<Element>>,
}

/// An element. In a concatenated key, each field has its own range.
#[derive(Debug)]
pub(super) struct Element {
    pub(super) key: Range,
    pub(super) data: Data,
}

/// What a map has for a key.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Data {
    None,
    Value(Vec<u8>),
    Verdict(Verdict),
}

/// An element as the kernel lists it. Without concatenation, an interval is one entry for its start and one after its end.
#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    /// `None` for the element `*`.
    key: Option<Vec<u8>>,
    last: Option<Vec<u8>>,
    ends_interval: bool,
    data: Data,
}

impl Set {
    pub(super) fn new(flags: u32) -> Set {
        Set { flags, elements: None }
    }

    /// Whether packets or the time change its elements.
    pub(super) fn changes_by_itself(&self) -> bool {
        self.flags & (HAS_TIMEOUTS | IS_DYNAMIC) != 0
    }

    /// Stores the elements from a complete listing. They stay unknown if the set changes by itself or is too large.
    pub(super) fn fill(&mut self, mut entries: Vec<Entry>) {
        if self.changes_by_itself() || entries.len() > ELEMENTS_MAX {
            return;
        }
        entries.sort_by(|one, other| (&one.key, !one.ends_interval).cmp(&(&other.key, !other.ends_interval)));

        // In a plain interval set, a range ends just before the key of the next entry.
        let has_edges = self.flags & (HAS_INTERVALS | IS_CONCATENATED) == HAS_INTERVALS;
        let element = |(position, entry): (usize, &Entry)| {
            let first = entry.key.clone()?;
            let last = match (&entry.last, entries.get(position + 1)) {
                (Some(last), _) => last.clone(),
                _ if !has_edges => first.clone(),
                (_, Some(next)) => before(next.key.as_ref()?)?,
                (_, None) => vec![0xff; first.len()],
            };
            Some(Element { key: (first, last), data: entry.data.clone() })
        };
        self.elements =
            entries.iter().enumerate().filter(|(_, entry)| !entry.ends_interval).map(element).collect();
    }

    /// Replaces the elements by the result of one lookup: the key that was found, or nothing. The search for bans asks only about one
    /// client.
    pub(super) fn keep_only(&mut self, key: Option<&[u8]>) {
        let element = |key: &[u8]| Element { key: (key.to_vec(), key.to_vec()), data: Data::None };

        self.elements = Some(Vec::from_iter(key.map(element)));
    }

    /// The chains to which its verdicts lead.
    pub(super) fn chains(&self) -> impl Iterator<Item = &str> {
        self.elements.iter().flatten().filter_map(|element| match &element.data {
            Data::Verdict(verdict) => verdict.chain(),
            _ => None,
        })
    }
}

impl Entry {
    /// The entries in the attribute `NFTA_SET_ELEM_LIST_ELEMENTS`.
    pub(super) fn all_in(list: &[u8]) -> Vec<Entry> {
        attributes(list).map(|(_, encoded)| Entry::decode(encoded)).collect()
    }

    fn decode(encoded: &[u8]) -> Entry {
        let value = |kind| decode_value(attribute(encoded, kind)?);
        let verdict = attribute(encoded, DATA).and_then(Verdict::decode);

        Entry {
            key: value(KEY),
            last: value(KEY_END),
            ends_interval: attribute(encoded, FLAGS).and_then(be32) == Some(ENDS_INTERVAL),
            data: verdict.map(Data::Verdict).or(value(DATA).map(Data::Value)).unwrap_or(Data::None),
        }
    }
}
