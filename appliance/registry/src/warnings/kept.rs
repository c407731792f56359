//! What the checks keep from one write to the next.

use super::decoded::Decoded;
use super::labelled::Labelled;
use super::policy_order;

/// The decoded objects of one store.
#[derive(Default)]
pub struct Kept {
    pub(super) labelled: Decoded<Labelled>,
    pub(super) policies: Decoded<policy_order::Stored>,
}
