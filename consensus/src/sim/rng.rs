//! The random numbers of the simulation. This file includes the generator of the end-to-end tests, and adds some methods. A seed always
//! gives the same numbers.

#[path = "../../../tests/src/rng.rs"]
#[allow(dead_code, unreachable_pub, reason = "the file belongs to the library of the end-to-end tests")]
mod shared;

pub(crate) use shared::Rng;

impl Rng {
    /// Creates the generator for a seed. Changing the constant would change the schedules of `KNOWN_SEEDS`.
    pub(crate) fn for_simulation(seed: u64) -> Rng {
        Rng::new(seed ^ 0x5851_f42d_4c95_7f2d)
    }

    /// A number from `low` to `high`, both included.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// A random element, or `None` if there are none.
    pub(crate) fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        (!of.is_empty()).then(|| of[self.below(of.len() as u64) as usize])
    }

    /// Derives a second generator. Drawing from it does not change the numbers that `self` gives.
    pub(crate) fn fork(&mut self) -> Rng {
        Rng::new(self.next_u64())
    }
}
