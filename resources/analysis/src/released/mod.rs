//! Calculations that exist only because a release has printed their result. New code uses [`crate::access`] instead.

pub mod impact;
