//! A [`firewall`] as the kernel runs it. Its rules match sets of [`packets`], whose fields and [`interfaces`] are [`ranges`] of numbers.

pub(crate) mod family;
pub(crate) mod firewall;
pub(crate) mod interfaces;
pub(crate) mod packets;
pub(crate) mod ranges;
