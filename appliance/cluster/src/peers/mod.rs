//! The addresses of the members, and requests to them.
//!
//! [`own_addresses`] are those of this node. [`peer_directory`] follows those of the others in the store, and keeps them in the
//! [`peers_file`] for a start without data. [`member_client`] calls the API of another member. A host that reaches none of
//! these addresses uses its [`entry`], perhaps through a [`proxy`].

pub mod entry;
pub mod member_client;
pub(crate) mod name_lookup;
pub mod own_addresses;
pub(crate) mod own_socket;
pub(crate) mod peer_directory;
mod peer_records;
pub mod peers_file;
pub mod proxy;
pub mod retry_after;
