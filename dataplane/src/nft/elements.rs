//! The members of a named nftables set, in a collection that is cheap to copy, to change and to compare with an earlier version.
//!
//! A set can have 100,000 members and change by one. So the sorted members are in chunks behind `Arc`s: a change copies
//! one chunk and the list of chunks, and a comparison skips the chunks that both sides share.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use appliance_resources::address::Family;
use ipnet::IpNet;

use crate::nft::family::nfproto_name;

/// A larger chunk is split in two. A change copies one chunk and, for 100,000 members, about 400 pointers.
const CHUNK_MAX: usize = 512;

/// A chunk without spare capacity grows by this many members. A copied chunk never has any, so doubling would waste half of the memory.
const CHUNK_GROWTH: usize = 16;

/// One member of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// An address (a prefix of full length) or a prefix. Host bits are zero.
    Net(IpNet),
    /// `address . protocol . port`, for a named port of an endpoint.
    AddressPort {
        /// The address of the endpoint.
        address: IpAddr,
        /// The transport protocol's number.
        protocol: u8,
        /// The port.
        port: u16,
    },
    /// `protocol . port`.
    ProtocolPort {
        /// The transport protocol's number.
        protocol: u8,
        /// The port.
        port: u16,
    },
    /// All packets of one address family.
    Family(Family),
}

impl Element {
    /// The prefix, if it is one.
    pub fn net(&self) -> Option<IpNet> {
        match self {
            Element::Net(net) => Some(*net),
            Element::AddressPort { .. } | Element::ProtocolPort { .. } | Element::Family(_) => None,
        }
    }

    /// The member for one address.
    pub fn address(address: IpAddr) -> Element {
        Element::Net(IpNet::from(address))
    }
}

/// As nft writes it in an element list: `10.0.0.0/8`, `10.0.0.1`, `10.0.0.1 . 6 . 80`, `6 . 80`, `ipv4`.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Element::Net(net) if net.prefix_len() == net.max_prefix_len() => write!(f, "{}", net.addr()),
            Element::Net(net) => write!(f, "{net}"),
            Element::AddressPort { address, protocol, port } => write!(f, "{address} . {protocol} . {port}"),
            Element::ProtocolPort { protocol, port } => write!(f, "{protocol} . {port}"),
            Element::Family(family) => f.write_str(nfproto_name(*family)),
        }
    }
}

/// The sorted, distinct members of one set. Chunks are sorted, not empty, and do not overlap.
#[derive(Clone, Default)]
pub struct Elements {
    chunks: Arc<Vec<Arc<Vec<Element>>>>,
    len: usize,
}

/// The difference between two versions of a set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// Members that only the newer version has, sorted.
    pub added: Vec<Element>,
    /// Members that only the older version has, sorted.
    pub removed: Vec<Element>,
}

impl Delta {
    /// Whether both versions are equal.
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }

    /// Changes `elements` from the older version to the newer one.
    pub fn apply(&self, elements: &mut Elements) {
        for removed in &self.removed {
            elements.remove(removed);
        }
        for added in &self.added {
            elements.insert(*added);
        }
    }
}

impl Elements {
    /// The empty set.
    pub fn new() -> Elements {
        Elements::default()
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The members in order.
    pub fn iter(&self) -> impl Iterator<Item = &Element> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// The members from `first` on, in order.
    pub fn iter_from(&self, first: Element) -> impl Iterator<Item = &Element> {
        let (at, Ok(position) | Err(position)) = self.find(&first);
        let mut chunks = self.chunks.iter().skip(at);
        let head = chunks.next().map(|chunk| &chunk[position..]);
        head.into_iter().flatten().chain(chunks.flat_map(|chunk| chunk.iter()))
    }

    /// The last member that is not after `element`.
    pub fn last_up_to(&self, element: &Element) -> Option<&Element> {
        let (at, position) = self.find(element);
        let position = match position {
            Ok(equal) => equal,
            Err(next) => next.checked_sub(1)?,
        };
        Some(&self.chunks[at][position])
    }

    /// Whether `element` is a member.
    pub fn contains(&self, element: &Element) -> bool {
        self.find(element).1.is_ok()
    }

    /// Adds a member. Returns false and copies nothing if it exists.
    pub fn insert(&mut self, element: Element) -> bool {
        let (at, Err(position)) = self.find(&element) else { return false };

        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(Arc::new(Vec::new()));
        }
        let chunk = Arc::make_mut(&mut chunks[at]);
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(CHUNK_GROWTH);
        }
        chunk.insert(position, element);
        if chunk.len() > CHUNK_MAX {
            let upper = chunk.split_off(CHUNK_MAX / 2);
            chunk.shrink_to_fit();
            chunks.insert(at + 1, Arc::new(upper));
        }
        self.len += 1;
        true
    }

    /// Removes a member. Returns false and copies nothing if it does not exist.
    pub fn remove(&mut self, element: &Element) -> bool {
        let (at, Ok(position)) = self.find(element) else { return false };

        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = Arc::make_mut(&mut chunks[at]);
        chunk.remove(position);
        if chunk.is_empty() {
            chunks.remove(at);
        }
        self.len -= 1;
        true
    }

    /// Whether both share all members, which costs one comparison of pointers.
    pub fn is_same(&self, other: &Elements) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks)
    }

    /// The difference to an older version. Shared chunks cost one comparison of pointers each.
    pub fn delta_from(&self, older: &Elements) -> Delta {
        let mut delta = Delta::default();
        if self.is_same(older) {
            return delta;
        }

        let (mut new, mut old) = (Cursor::new(self), Cursor::new(older));
        loop {
            while new.skip_shared(&mut old) {}
            match (new.peek(), old.peek()) {
                (None, None) => return delta,
                (Some(added), None) => new.take_into(added, &mut delta.added),
                (None, Some(removed)) => old.take_into(removed, &mut delta.removed),
                (Some(added), Some(removed)) if added < removed => new.take_into(added, &mut delta.added),
                (Some(added), Some(removed)) if added > removed => old.take_into(removed, &mut delta.removed),
                (Some(_), Some(_)) => {
                    new.advance();
                    old.advance();
                }
            }
        }
    }

    /// The index of the chunk for `element`, and the result of a binary search in that chunk.
    fn find(&self, element: &Element) -> (usize, Result<usize, usize>) {
        let Some(last) = self.chunks.last() else { return (0, Err(0)) };
        // Members that are added in order need no search.
        if last.last() < Some(element) {
            return (self.chunks.len() - 1, Err(last.len()));
        }

        let at = self.chunks.partition_point(|chunk| chunk.first() <= Some(element)).saturating_sub(1);
        (at, self.chunks[at].binary_search(element))
    }
}

impl FromIterator<Element> for Elements {
    fn from_iter<I: IntoIterator<Item = Element>>(members: I) -> Elements {
        let mut sorted: Vec<Element> = members.into_iter().collect();
        sorted.sort_unstable();
        sorted.dedup();
        let len = sorted.len();
        let chunks = sorted.chunks(CHUNK_MAX / 2).map(|chunk| Arc::new(chunk.to_vec())).collect();
        Elements { chunks: Arc::new(chunks), len }
    }
}

impl PartialEq for Elements {
    fn eq(&self, other: &Elements) -> bool {
        self.is_same(other) || (self.len == other.len && self.delta_from(other).is_empty())
    }
}

impl Eq for Elements {}

impl fmt::Debug for Elements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(|element| element.to_string())).finish()
    }
}

/// A position in one of two compared versions.
struct Cursor<'a> {
    chunks: &'a [Arc<Vec<Element>>],
    position: usize,
}

impl<'a> Cursor<'a> {
    fn new(elements: &'a Elements) -> Cursor<'a> {
        Cursor { chunks: &elements.chunks, position: 0 }
    }

    fn peek(&self) -> Option<Element> {
        Some(self.chunks.first()?[self.position])
    }

    fn advance(&mut self) {
        self.position += 1;
        if self.chunks.first().is_some_and(|chunk| chunk.len() == self.position) {
            self.chunks = &self.chunks[1..];
            self.position = 0;
        }
    }

    fn take_into(&mut self, element: Element, list: &mut Vec<Element>) {
        list.push(element);
        self.advance();
    }

    /// Skips a chunk if both are at the start of the same one.
    fn skip_shared(&mut self, other: &mut Cursor<'_>) -> bool {
        if self.position != 0 || other.position != 0 {
            return false;
        }
        match (self.chunks.split_first(), other.chunks.split_first()) {
            (Some((mine, rest)), Some((theirs, others))) if Arc::ptr_eq(mine, theirs) => {
                self.chunks = rest;
                other.chunks = others;
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    fn element(number: u32) -> Element {
        Element::address(IpAddr::V4(Ipv4Addr::from(0x0a00_0000 + number)))
    }

    #[test]
    fn change_shares_all_chunks_but_one() {
        let before: Elements = (0..100_000).map(|number| element(number * 2)).collect();
        let mut after = before.clone();
        assert!(after.insert(element(50_001)));
        let shared =
            after.chunks.iter().filter(|chunk| before.chunks.iter().any(|old| Arc::ptr_eq(old, chunk)));
        assert_eq!(shared.count(), before.chunks.len() - 1);
        assert_eq!(after.delta_from(&before), Delta { added: vec![element(50_001)], removed: vec![] });
    }

    #[test]
    fn inserting_an_existing_member_copies_nothing() {
        let before: Elements = (0..10).map(element).collect();
        let mut after = before.clone();
        assert!(!after.insert(element(3)));
        assert!(!after.remove(&element(99)));
        assert!(after.is_same(&before));
    }

    #[test]
    fn elements_are_printed_in_nft_syntax() {
        let printed: Vec<String> = [
            Element::Net("10.0.0.0/8".parse().unwrap()),
            Element::address("10.0.0.1".parse().unwrap()),
            Element::Net("fd00::/64".parse().unwrap()),
            Element::AddressPort { address: "10.0.0.1".parse().unwrap(), protocol: 6, port: 80 },
            Element::ProtocolPort { protocol: 17, port: 53 },
        ]
        .iter()
        .map(Element::to_string)
        .collect();
        assert_eq!(printed, ["10.0.0.0/8", "10.0.0.1", "fd00::/64", "10.0.0.1 . 6 . 80", "17 . 53"]);
    }

    proptest! {
        /// After any sequence of changes, members and differences are those of a `BTreeSet`.
        #[test]
        fn behaves_as_a_btree_set(steps in proptest::collection::vec((0u32..3_000, any::<bool>()), 0..2_000), cut in 0usize..2_000) {
            let (mut plain, mut elements) = (BTreeSet::new(), Elements::new());
            let (mut plain_then, mut then) = (plain.clone(), elements.clone());
            for (index, (number, add)) in steps.iter().enumerate() {
                if index == cut {
                    (plain_then, then) = (plain.clone(), elements.clone());
                }
                if *add {
                    prop_assert_eq!(elements.insert(element(*number)), plain.insert(element(*number)));
                } else {
                    prop_assert_eq!(elements.remove(&element(*number)), plain.remove(&element(*number)));
                }
            }
            for probe in (0..=3_000).step_by(100).map(element) {
                prop_assert_eq!(elements.last_up_to(&probe), plain.range(..=probe).next_back());
                prop_assert!(elements.iter_from(probe).eq(plain.range(probe..)));
            }
            prop_assert_eq!(elements.len(), plain.len());
            prop_assert!(elements.iter().eq(plain.iter()));
            let delta = elements.delta_from(&then);
            prop_assert!(delta.added.iter().eq(plain.difference(&plain_then)));
            prop_assert!(delta.removed.iter().eq(plain_then.difference(&plain)));
            prop_assert_eq!(&elements, &plain.into_iter().collect::<Elements>());
        }
    }
}
