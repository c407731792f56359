//! Identifies the sender of a request ([`authenticate`]), and decides what its role allows ([`permissions`]).

pub mod authenticate;
pub mod permissions;
