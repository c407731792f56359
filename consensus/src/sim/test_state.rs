//! The state that the simulated members replicate: a small map, with a revision and a history hash like those of the real store.
//!
//! A command is one number `n`, which is stored under the key `n % KEYS`.

use std::collections::BTreeMap;

/// Keys that commands write to.
const KEYS: u64 = 8;

/// A write of this number changes nothing if the state has it, like a transaction whose condition fails.
pub(crate) const CONDITIONAL: u64 = u64::MAX;

/// The state. It is small, because it is copied at every entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TestState {
    pub(crate) applied: u64,
    pub(crate) revision: u64,
    pub(crate) history_hash: u64,
    values: BTreeMap<u64, u64>,
}

impl TestState {
    pub(crate) fn apply(&mut self, index: u64, command: &[u8]) {
        self.applied = index;

        let is_refused =
            |number: u64| number == CONDITIONAL && self.values.get(&(number % KEYS)) == Some(&number);
        if let Some(number) = number(command).filter(|number| !is_refused(*number)) {
            self.revision += 1;
            self.history_hash =
                (self.history_hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
            self.values.insert(number % KEYS, number);
        }
    }

    /// The bytes of a snapshot.
    pub(crate) fn write(&self) -> Vec<u8> {
        let values = self.values.iter().flat_map(|(key, value)| [*key, *value]);
        [self.applied, self.revision, self.history_hash]
            .into_iter()
            .chain(values)
            .flat_map(u64::to_be_bytes)
            .collect()
    }

    /// Decodes the bytes of `write`.
    pub(crate) fn read(bytes: &[u8]) -> Option<TestState> {
        let words: Vec<u64> =
            bytes.chunks_exact(8).filter_map(|word| word.try_into().ok()).map(u64::from_be_bytes).collect();
        let [applied, revision, history_hash, values @ ..] = &words[..] else { return None };
        let values = values.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
        Some(TestState { applied: *applied, revision: *revision, history_hash: *history_hash, values })
    }
}

/// A command that writes `number`.
pub(crate) fn command(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// The number that a command writes. `None` for the empty command of raft's own entries.
pub(crate) fn number(command: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(command.try_into().ok()?))
}
