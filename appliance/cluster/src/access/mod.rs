//! The identities and rights of those who send requests to the cluster.
//!
//! [`caller`] is the authenticated sender of a request, and [`role`] says what it may do. [`token`] has the secrets with which hosts join
//! and clients log in. [`restricted_writes`] limits the writes of a *restricted* host, which enforces the policy but may not change it.

pub mod caller;
pub mod restricted_writes;
pub mod role;
pub mod token;
