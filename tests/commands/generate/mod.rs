//! Makes sequences from a seed.
//!
//! [`random`] sequences find what nobody has thought of. [`lists`] and [`pairs`] go through tables, so that each seed has all their
//! cases, and the seed only chooses values and order. [`conflicts`] is a table without any choice.

pub(crate) mod conflicts;
pub(crate) mod lists;
pub(crate) mod pairs;
pub(crate) mod random;
