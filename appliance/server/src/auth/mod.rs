//! Identifies the sender of a request ([`authenticate`]), and decides what its role allows ([`permissions`]).

pub(crate) mod authenticate;
pub(crate) mod permissions;
