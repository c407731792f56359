//! A small random number generator. The same seed gives the same numbers on every machine.
//!
//! The tests of other crates include this file with `#[path]`, so it must use only the standard library.

/// A random number generator.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Starts with a seed.
    #[must_use]
    pub fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// The next 64 bits, by SplitMix64.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    /// A number below `limit`.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.next_u64() % limit
    }

    /// True in this percentage of calls.
    pub fn percent(&mut self, times: u8) -> bool {
        self.below(100) < u64::from(times)
    }

    /// One of the items.
    ///
    /// # Panics
    /// If there is none.
    pub fn choose<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        let choice = self.below(choices.len() as u64);
        &choices[usize::try_from(choice).expect("an index")]
    }
}

/// The seed from `APPLIANCE_SEED`, or a new one. It is printed, so that a test can be repeated with the same choices.
#[must_use]
pub fn seed() -> u64 {
    let given = std::env::var("APPLIANCE_SEED").ok().and_then(|text| text.parse().ok());
    let now = || {
        std::time::UNIX_EPOCH.elapsed().map_or(0, |since| u64::from(since.subsec_nanos()) ^ since.as_secs())
    };
    let seed = given.unwrap_or_else(now);
    eprintln!("APPLIANCE_SEED={seed}");
    seed
}
