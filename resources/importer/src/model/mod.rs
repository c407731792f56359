//! A [`firewall`] as the kernel runs it. Its rules match sets of [`packets`], whose [`addresses`], [`interfaces`] and other
//! fields are ranges of numbers.

pub(crate) mod addresses;
pub(crate) mod firewall;
pub(crate) mod interfaces;
pub(crate) mod packets;
