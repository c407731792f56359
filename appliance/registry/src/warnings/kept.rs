//! What the checks keep from one write to the next.

use super::decoded::Decoded;

/// The decoded objects of one store.
#[derive(Default)]
pub struct Kept {
    pub(super) labelled: Decoded,
}
