//! Incoming connections of the API: sockets, TLS and HTTP.
//!
//! [`tls_listener`] and [`unix_listener`] accept connections and identify the client; [`connection`] reads
//! their requests and calls the API. [`limits`] keeps clients that do not authenticate from blocking others.

pub mod bind;
pub mod connection;
pub(crate) mod limits;
mod person;
pub mod tls_listener;
pub mod unavailable;
pub mod unix_listener;
