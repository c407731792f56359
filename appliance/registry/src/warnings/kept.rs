//! The caches that the warnings keep from one write to the next, so that a write decodes only the objects that have changed.

use super::decoded::ObjectCache;
use super::labelled::Labelled;
use super::policy_order;

/// The decoded objects of one store.
#[derive(Default)]
pub struct Kept {
    /// Endpoints, network sets and profiles, with which selectors are compared.
    pub(super) labelled: ObjectCache<Labelled>,
    /// Policies, whose rules are compared with each other.
    pub(super) policies: ObjectCache<policy_order::Stored>,
}
