//! The form in which the translation handles rules. A [`Decision`] is a set of packets with a verdict, such as "allow TCP from 10.0.0.0/24 to
//! port 80". It has no jumps. In a list of decisions, the first match wins.

use std::collections::BTreeMap;
use std::rc::Rc;

use appliance_resources::compact::CompactSort;
use appliance_resources::rule::options::Limit;

use crate::model::firewall::{Origin, Translation};
use crate::model::packets::{Field, Packets};

/// The fields by which [`Decisions`] indexes its list.
const INDEXED: [Field; 3] = [Field::Port, Field::Source, Field::Destination];

/// Upper limit for the parts into which [`Decisions::covers`] splits a set of packets. Beyond it, the search can miss a cover.
const PARTS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Incoming,
    Outgoing,
    Forwarded,
}

#[derive(Clone, Debug)]
pub(super) struct Decision {
    pub(super) packets: Packets,
    pub(super) verdict: Verdict,
    /// The rule of the other firewall from which the decision comes.
    pub(super) origin: Rc<Origin>,
    pub(super) comment: Option<Rc<str>>,
    /// A rule on the way to the verdict that the import does not understand, such as one with `-m time`. With such a *doubt*, it is not known
    /// which of the packets get the verdict.
    pub(super) doubt: Option<Rc<Origin>>,
    pub(super) kind: Kind,
}

/// What happens to the packets. The final decisions of the filter have only `Allow` and `Deny`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// With a limit, only the packets within the limit are allowed.
    Allow(Option<Limit>),
    Deny {
        rejects: bool,
    },
    /// Drops the packets beyond the limit, and decides nothing about the others.
    Throttle(Limit),
    /// The packets leave their chain. With a limit, only those within the limit do.
    Return(Option<Limit>),
    Translate(Translation),
    /// Masquerading, or with `Some` SNAT to a fixed source.
    Masquerade(Option<u128>),
    Unknown,
}

/// Why a decision exists. That decides whether the translation may omit or reshape it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The rule with the verdict names ports or addresses, so a person has meant these packets.
    Explicit,
    /// The decision takes what the earlier rules have left, as the policy of a chain or a final `-j REJECT` does.
    Remainder,
    /// A rule of a program such as Docker.
    Owned(&'static str),
    /// The forwarding of a published port, which needs a rule only before a denial.
    Published,
}

/// Decisions in their order, with an index, so that long lists of ports or addresses need no comparison of all pairs.
#[derive(Default)]
pub(super) struct Decisions {
    all: Vec<Decision>,
    /// For each field of [`INDEXED`]: the positions in `all`, by the [`key`] of their packets.
    positions: [BTreeMap<Option<u128>, Vec<usize>>; 3],
}

impl Verdict {
    pub(super) const ALLOW: Verdict = Verdict::Allow(None);
    pub(super) const DROP: Verdict = Verdict::Deny { rejects: false };

    /// Whether the same packets pass with both verdicts. A drop is like a reject.
    pub(super) fn is_like(self, other: Verdict) -> bool {
        self == other || matches!((self, other), (Verdict::Deny { .. }, Verdict::Deny { .. }))
    }
}

impl Decision {
    pub(super) fn new(packets: Packets, verdict: Verdict) -> Decision {
        Decision {
            packets,
            verdict,
            origin: Rc::default(),
            comment: None,
            doubt: None,
            kind: Kind::Remainder,
        }
    }

    pub(super) fn allows(&self) -> bool {
        matches!(self.verdict, Verdict::Allow(_))
    }

    pub(super) fn owner(&self) -> Option<&'static str> {
        if let Kind::Owned(owner) = self.kind { Some(owner) } else { None }
    }

    pub(super) fn denies(&self) -> bool {
        matches!(self.verdict, Verdict::Deny { .. })
    }

    pub(super) fn returns(&self) -> bool {
        matches!(self.verdict, Verdict::Return(_))
    }

    /// The same decision for other packets.
    pub(super) fn with(&self, packets: Packets) -> Decision {
        Decision { packets, ..self.clone() }
    }

    /// The part of this decision that is about `packets`, if there is one.
    pub(super) fn within(&self, packets: &Packets) -> Option<Decision> {
        Some(self.with(self.packets.and(packets)?))
    }
}

impl Decisions {
    pub(super) fn push(&mut self, decision: Decision) {
        for (field, positions) in INDEXED.into_iter().zip(&mut self.positions) {
            positions.entry(key(&decision.packets, field)).or_default().push(self.all.len());
        }
        self.all.push(decision);
    }

    pub(super) fn pop(&mut self) -> Option<Decision> {
        let decision = self.all.pop()?;
        for (field, positions) in INDEXED.into_iter().zip(&mut self.positions) {
            positions.entry(key(&decision.packets, field)).or_default().pop();
        }
        Some(decision)
    }

    /// The decisions that match some of the packets, in their order.
    pub(super) fn overlapping<'a>(
        &'a self,
        packets: &'a Packets,
    ) -> impl DoubleEndedIterator<Item = &'a Decision> {
        // In each index, only the decisions with the same key or without a key can overlap. The index with the fewest of them is used.
        let lists = INDEXED.into_iter().zip(&self.positions).filter_map(|(field, positions)| {
            let keys = [Some(key(packets, field)?), None];
            Some(keys.map(|key| positions.get(&key).map_or(&[][..], Vec::as_slice)))
        });
        let mut candidates =
            match lists.min_by_key(|[same_key, without_key]| same_key.len() + without_key.len()) {
                Some(shortest) => shortest.concat(),
                None => (0..self.all.len()).collect(),
            };

        candidates.compact_sort();
        candidates
            .into_iter()
            .map(|position| &self.all[position])
            .filter(|decision| decision.packets.overlaps(packets))
    }

    /// Whether the decisions certainly allow or deny all of the packets. For complicated sets, the result can be false although they do.
    pub(super) fn covers(&self, packets: &Packets) -> bool {
        let mut left = vec![packets.clone()];
        let is_final =
            |decision: &&Decision| decision.doubt.is_none() && (decision.allows() || decision.denies());
        for (count, decision) in self.overlapping(packets).filter(is_final).enumerate() {
            if count < PARTS_MAX && left.len() < PARTS_MAX {
                left = left.iter().flat_map(|part| part.without(&decision.packets)).collect();
            } else {
                left.retain(|part| !decision.packets.covers(part));
            }
            if left.is_empty() {
                return true;
            }
        }
        false
    }

    /// The decisions that these packets can reach, for a list that was pushed in reverse order.
    pub(super) fn following<'a>(&'a self, packets: &'a Packets) -> Vec<&'a Decision> {
        reached(self.overlapping(packets).rev(), packets)
    }

    pub(super) fn into_vec(self) -> Vec<Decision> {
        self.all
    }

    pub(super) fn into_reversed(self) -> Vec<Decision> {
        self.all.into_iter().rev().collect()
    }
}

impl FromIterator<Decision> for Decisions {
    fn from_iter<T: IntoIterator<Item = Decision>>(all: T) -> Decisions {
        let mut decisions = Decisions::default();
        all.into_iter().for_each(|decision| decisions.push(decision));
        decisions
    }
}

/// The decisions that `packets` can reach: those up to the first one that decides about all of them.
pub(super) fn reached<'a>(
    overlapping: impl Iterator<Item = &'a Decision>,
    packets: &Packets,
) -> Vec<&'a Decision> {
    let mut reached = Vec::new();
    for decision in overlapping {
        reached.push(decision);
        if decision.packets.covers(packets) && !matches!(decision.verdict, Verdict::Throttle(_)) {
            break;
        }
    }
    reached
}

/// The key of the packets in the index of a field: their only port, or the block of 256 addresses that contains all their addresses. It is
/// `None` if the values are spread wider. Packets with different keys do not overlap.
fn key(packets: &Packets, field: Field) -> Option<u128> {
    let (first, last) = packets[field].bounds()?;
    let shift = if field == Field::Port { 0 } else { 8 };
    let (first_block, last_block) = (first >> shift, last >> shift);
    (first_block == last_block).then_some(first_block)
}
