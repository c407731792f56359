//! Hosts as users have them, in network namespaces: with several cards, a VPN, containers, guests, NAT and policy routing.
//!
//! The [`catalog`] describes each kind of host as a [`layout`]. [`Site::start`] builds the namespaces (`wiring`) and forms a cluster.
//! [`probes`] lists the connections to, from and through the hosts, and [`Site::send`] tries them with real packets (`sockets`).
//! Everything exists in both IP versions ([`family`]).

pub mod catalog;
pub mod family;
pub mod layout;
pub mod probes;
mod site;
mod sockets;
mod wiring;

pub use self::site::Site;
pub use self::sockets::{Arrival, Outcome};
