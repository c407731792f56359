//! The addresses of the members, and requests to them.
//!
//! [`own_addresses`] has the addresses of this node. [`peer_directory`] watches those of the other members in the store, and copies them to
//! the [`peers_file`] for a start without data. [`member_client`] calls the API of another member. A host that reaches none of these
//! addresses uses its [`entry`], which is the address through which it has joined, perhaps with an HTTP [`proxy`].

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
