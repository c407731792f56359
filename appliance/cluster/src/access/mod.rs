//! Who sends a request: the [`caller`], its [`role`], and the secret [`token`]s of hosts and clients.
//! [`restricted_writes`] has what a restricted host may write.

pub mod caller;
pub mod restricted_writes;
pub mod role;
pub mod token;
