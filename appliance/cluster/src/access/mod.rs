//! Who sends a request: the [`caller`], its [`role`], and the secret [`token`]s of hosts and clients.

pub mod caller;
pub mod role;
pub mod token;
