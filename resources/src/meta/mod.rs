//! The types that all kinds share, as in Kubernetes' `meta/v1`.
//!
//! Each [`resource`] has a [`kind`], and a [`key`] in the store. Clients receive resources or an [`api_status`], which can have a
//! [`failure`]. [`ban_key`] recognizes the key of a ban.

pub mod api_status;
pub mod ban_key;
pub mod failure;
pub mod key;
pub mod kind;
pub mod resource;
