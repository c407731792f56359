//! The cluster's certificate authority (CA), and the keys and certificates of this node.
//!
//! [`issuer`] issues certificates to nodes and users with the [`authority`] in the store ([`ca_record`]).
//! [`ca_rotation`] replaces the CA.
//!
//! The [`node_keys`] of this node are on disk ([`key_files`]) and in memory ([`keyring`]). TLS uses those in memory.
//! [`renewal`] decides when to renew them.

pub mod authority;
pub(crate) mod ca_record;
pub mod ca_rotation;
pub mod certificate;
pub mod issuer;
pub mod key_files;
pub mod keyring;
#[cfg(test)]
mod keyring_tests;
pub mod member_verifier;
pub mod node_keys;
pub(crate) mod renewal;
pub(crate) mod seal;
pub mod tls;
