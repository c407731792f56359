//! Binary deltas: a new value, described as pieces that are copied from an older value, its *base*, and pieces of new bytes.
//!
//! A large value that changes a little, such as a list of addresses with one more entry, is sent and stored as a delta. The base of a delta
//! can be the result of another one, and [`Rebuild`] reads such a chain without building the values in between.

use bincode::{Decode, Encode};

/// A value of this size is large: a change of it is stored as a delta, and replies omit it.
pub const LARGE_VALUE_BYTES: usize = 8 * 1024;

/// Maximum number of deltas after a whole value. It bounds the time of a read.
pub const DELTAS_MAX: usize = 512;

/// The shortest sequence that is looked up in the base.
const BLOCK_BYTES: usize = 32;

/// The size of an encoded piece without its new bytes.
const PIECE_BYTES: usize = 12;

/// A value, expressed by another one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Delta(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
enum Piece {
    Copy { from: u32, length: u32 },
    New(Vec<u8>),
}

impl Delta {
    /// The delta from `base` to `value`. `None` if the value is small, or if the delta would have more than half of its size.
    pub fn between(base: &[u8], value: &[u8]) -> Option<Delta> {
        if value.len() < LARGE_VALUE_BYTES || u32::try_from(base.len()).is_err() {
            return None;
        }
        let blocks = Blocks::of(base);
        let mut pieces = Vec::new();

        // The pieces cover the value up to `done`. From there, `at` looks for the next block that the base has too.
        let mut done = 0;
        let mut at = 0;
        while let Some(block) = value[at..].first_chunk() {
            let Some(from) = blocks.find(block) else {
                at += 1;
                continue;
            };

            // Extend the match in both directions.
            let earlier = value[done..at].iter().rev().zip(base[..from].iter().rev());
            let back = earlier.take_while(|(new, old)| new == old).count();
            let (start, from) = (at - back, from - back);
            let length = common_prefix(&value[start..], &base[from..]);

            if done < start {
                pieces.push(Piece::New(value[done..start].to_vec()));
            }
            pieces.push(Piece::Copy { from: from as u32, length: length as u32 });
            (done, at) = (start + length, start + length);
        }

        if done < value.len() {
            pieces.push(Piece::New(value[done..].to_vec()));
        }
        Some(Delta(pieces)).filter(|delta| delta.bytes() <= value.len() / 2)
    }

    /// The size of the value.
    pub fn value_bytes(&self) -> usize {
        self.0.iter().fold(0, |sum, piece| sum.saturating_add(piece.length()))
    }

    /// The size of the encoded delta.
    pub fn bytes(&self) -> usize {
        let new = |piece: &Piece| if let Piece::New(bytes) = piece { bytes.len() } else { 0 };
        self.0.iter().map(|piece| PIECE_BYTES + new(piece)).sum()
    }

    /// The value. `None` if the base is too short. The caller limits [`Delta::value_bytes`].
    pub fn apply(&self, base: &[u8]) -> Option<Vec<u8>> {
        Rebuild::new(self).finish(base)
    }
}

impl Piece {
    fn length(&self) -> usize {
        match self {
            Piece::Copy { length, .. } => *length as usize,
            Piece::New(bytes) => bytes.len(),
        }
    }
}

/// The length of the common start of two slices.
fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    const STEP: usize = 256;
    let whole = STEP * a.chunks_exact(STEP).zip(b.chunks_exact(STEP)).take_while(|(a, b)| a == b).count();
    whole + a[whole..].iter().zip(&b[whole..]).take_while(|(a, b)| a == b).count()
}

/// A hash table with the position of each block of a base. A collision loses a block. That does little harm, because the match of the next
/// block is extended backwards.
struct Blocks<'a> {
    base: &'a [u8],
    positions: Vec<u32>,
}

impl<'a> Blocks<'a> {
    fn of(base: &'a [u8]) -> Blocks<'a> {
        let (whole, _) = base.as_chunks();
        let mut blocks = Blocks { base, positions: vec![0; (2 * whole.len()).next_power_of_two()] };
        // Of equal blocks the first one stays, because the longest sequence begins there.
        for (number, block) in whole.iter().enumerate().rev() {
            let slot = blocks.slot(block);
            blocks.positions[slot] = (number * BLOCK_BYTES) as u32;
        }
        blocks
    }

    fn find(&self, block: &[u8; BLOCK_BYTES]) -> Option<usize> {
        let from = self.positions[self.slot(block)] as usize;
        self.base[from..].starts_with(block).then_some(from)
    }

    fn slot(&self, block: &[u8; BLOCK_BYTES]) -> usize {
        let mix = |hash: u64, word: &[u8; 8]| {
            (hash.rotate_left(23) ^ u64::from_le_bytes(*word)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        (block.as_chunks().0.iter().fold(0, mix) >> 32) as usize & (self.positions.len() - 1)
    }
}

/// Builds a value from its delta, the delta of that delta's base, and so on, up to a whole value.
#[derive(Debug)]
pub struct Rebuild {
    value: Vec<u8>,
    /// The parts of `value` that must be copied from the next base.
    missing: Vec<Missing>,
}

/// A part of the value that is not known yet: `length` bytes at `from` in the base belong at `to` in the value.
#[derive(Clone, Copy, Debug)]
struct Missing {
    to: usize,
    from: usize,
    length: usize,
}

impl Rebuild {
    /// Begins with the delta of the wanted value. The caller limits [`Delta::value_bytes`].
    pub fn new(delta: &Delta) -> Rebuild {
        let length = delta.value_bytes();
        let mut rebuild =
            Rebuild { value: vec![0; length], missing: vec![Missing { to: 0, from: 0, length }] };
        rebuild.through(delta);
        rebuild
    }

    /// Continues with the delta that has produced the last base. Its new bytes are filled in, and its copied pieces stay missing. Returns
    /// false if that base is too short.
    pub fn through(&mut self, delta: &Delta) -> bool {
        // The offset in the last base at which each piece ends.
        let end_of = |end: &mut usize, piece: &Piece| {
            *end = end.saturating_add(piece.length());
            Some(*end)
        };
        let ends: Vec<usize> = delta.0.iter().scan(0, end_of).collect();

        // A missing part can span several pieces. Each step takes what one piece has of it.
        for Missing { mut to, mut from, mut length } in std::mem::take(&mut self.missing) {
            while length > 0 {
                let number = ends.partition_point(|end| *end <= from);
                let Some(piece) = delta.0.get(number) else { return false };
                let left = ends[number] - from;
                let (skipped, taken) = (piece.length() - left, left.min(length));
                match piece {
                    Piece::New(bytes) => {
                        self.value[to..][..taken].copy_from_slice(&bytes[skipped..][..taken])
                    }
                    Piece::Copy { from: source, .. } => {
                        self.missing.push(Missing { to, from: *source as usize + skipped, length: taken });
                    }
                }
                (to, from, length) = (to + taken, from + taken, length - taken);
            }
        }
        true
    }

    /// Ends with the last base as a whole value. `None` if it is too short.
    pub fn finish(mut self, base: &[u8]) -> Option<Vec<u8>> {
        for Missing { to, from, length } in self.missing {
            self.value[to..][..length].copy_from_slice(base.get(from..)?.get(..length)?);
        }
        Some(self.value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index, test_runner::RngSeed};

    use super::*;

    fn list(numbers: impl Iterator<Item = u32>) -> Vec<u8> {
        numbers.flat_map(|n| format!("\"11.{}.{}.0/25\",", n >> 8, n & 255).into_bytes()).collect()
    }

    #[test]
    fn size_of_a_delta_depends_on_the_change_and_not_on_the_value() {
        let base = list(0..50_000);
        for (value, bytes_max) in [
            (list(1..50_001), 100),
            (list((0..50_000).filter(|n| n % 10_000 != 7)), 100),
            (list((25_000..50_000).chain(0..25_000)), 100),
            ([b"\"generation\":10,".as_slice(), &base, b"]}"].concat(), 100),
        ] {
            let delta = Delta::between(&base, &value).unwrap();
            assert!(delta.bytes() <= bytes_max, "{} bytes", delta.bytes());
            assert!(delta.apply(&base) == Some(value));
        }
    }

    #[test]
    fn small_or_different_value_has_no_delta() {
        assert_eq!(Delta::between(&list(0..100), &list(0..101)), None);
        assert_eq!(Delta::between(&list(0..1_000), &list(1_000..2_000)), None);
        assert_eq!(Delta::between(&[], &list(0..1_000)), None);
    }

    #[test]
    fn base_that_is_too_short_gives_no_value() {
        let delta = Delta::between(&list(0..1_000), &list(0..1_001)).unwrap();
        assert_eq!(delta.apply(&list(0..999)), None);
        assert!(!Rebuild::new(&delta).through(&Delta(vec![Piece::New(list(0..999))])));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

        #[test]
        fn chain_of_deltas_gives_the_last_value(
            edits in prop::collection::vec((any::<Index>(), 0usize..200, prop::collection::vec(any::<u8>(), 0..200)), 1..20),
        ) {
            let first = list(0..1_000);
            let (mut value, mut deltas) = (first.clone(), Vec::new());
            for (at, removed, added) in edits {
                let (base, at) = (value.clone(), at.index(value.len()));
                value.splice(at..(at + removed).min(base.len()), added);
                deltas.push(Delta::between(&base, &value).unwrap());
            }
            let mut rebuild = Rebuild::new(&deltas.pop().unwrap());
            prop_assert!(deltas.iter().rev().all(|delta| rebuild.through(delta)));
            prop_assert!(rebuild.finish(&first) == Some(value));
        }
    }
}
