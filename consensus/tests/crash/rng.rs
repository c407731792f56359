//! The generator of all tests, with a seed that is printed under the name of the test, so that a failed test can be repeated.

#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod shared;

pub(crate) struct Rng(shared::Rng);

impl Rng {
    /// Takes the seed from `APPLIANCE_SEED` or from the clock, and prints it with the name of the test.
    pub(crate) fn new(name: &str) -> Rng {
        eprint!("{name}: ");
        Rng::from(shared::seed())
    }

    /// A number below `limit`.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0.below(limit)
    }
}

impl From<u64> for Rng {
    fn from(seed: u64) -> Rng {
        Rng(shared::Rng::new(seed))
    }
}
