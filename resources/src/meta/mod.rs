//! What joins the kinds, as in Kubernetes' `meta/v1`.
//!
//! Each [`resource`] has a [`kind`], and a [`key`] in the store. Clients receive resources or an [`api_status`].

pub mod api_status;
pub mod key;
pub mod kind;
pub mod resource;
