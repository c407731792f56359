//! The types in which a node reports facts about its host. Interfaces and routes are in [`crate::network`].
//!
//! [`state`] says how well the host is protected, and [`listener`] describes what listens there. [`nat`], [`source_nat`] and
//! [`other_firewalls`] describe the rules of other programs. In a [`drop_problem`], such a rule drops what one of our rules allows.
//! [`sites`] is about hosts behind NAT, which other hosts see at the address of a router.

pub mod drop_problem;
pub mod listener;
pub mod nat;
pub mod other_firewalls;
pub mod sites;
pub mod source_nat;
pub mod state;
