//! Finds the [bans](appliance_resources::blocks::ban) in the store: the blocks of single addresses that a program such as fail2ban has
//! added.
//!
//! A cluster can have very many bans, so they are not part of the prepared policy. They cost that policy neither time nor memory, and no
//! PolicyTest sees them. A query adds only the bans of the addresses that it is about. [`records`] finds and reads single bans, and
//! [`Bans`] is an index with the end times of all bans.

mod index;
pub mod records;

pub use self::index::{Bans, InForce};
