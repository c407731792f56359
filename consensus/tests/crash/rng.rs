//! Random numbers from a seed, which is printed so that a failed test can be repeated.

/// SplitMix64.
pub(crate) struct Rng(u64);

impl Rng {
    /// Takes the seed from `APPLIANCE_SEED` or from the clock, and prints it with the name of the test.
    pub(crate) fn new(name: &str) -> Rng {
        let seed =
            std::env::var("APPLIANCE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(|| {
                let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
                now.map_or(1, |now| now.as_nanos() as u64)
            });
        eprintln!("{name}: APPLIANCE_SEED={seed}");
        Rng(seed)
    }

    /// A number below `bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let value = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (value ^ (value >> 31)) % bound
    }
}

impl From<u64> for Rng {
    fn from(seed: u64) -> Rng {
        Rng(seed)
    }
}
