//! Hands the listing of the table from the loop that runs while the store opens to the loop that enforces the policy.

use crate::nft::actual::Actual;

/// What the first loop has found in the kernel. It saves the next loop a second listing, which takes seconds for large sets.
#[derive(Clone, Debug)]
pub struct Listing {
    pub(super) generation: u32,
    pub(super) table: Box<Actual>,
    /// Whether the table was compared with the saved ruleset, and needs no repair.
    pub(super) is_intact: bool,
}
