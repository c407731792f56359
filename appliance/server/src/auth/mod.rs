//! Identifies the sender of a request ([`authenticate`]), and decides what its role allows ([`permissions`]).

pub(crate) mod authenticate;
mod host_certificates;
#[cfg(test)]
mod matrix_tests;
pub(crate) mod permissions;
