//! The model of another firewall, which the readers produce and the translation consumes.
//!
//! A [`firewall`] has tables, chains and rules, as the kernel runs them. A rule matches a set of [`packets`], in which each field is a set of
//! numbers. [`addresses`] and [`interfaces`] turn addresses and names into such numbers.

pub(crate) mod addresses;
pub(crate) mod firewall;
pub(crate) mod interfaces;
pub(crate) mod packets;
