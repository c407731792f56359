//! Identifies the sender of a request ([`authenticate`]), and decides what its role allows ([`permissions`]).

pub(crate) mod authenticate;
pub(crate) mod catch_up;
mod host_certificates;
#[cfg(test)]
mod matrix_tests;
pub(crate) mod permissions;
