//! The [bans](appliance_resources::blocks::ban) in the store.
//!
//! They are no part of the prepared policy, so they cost it neither time nor memory, and no PolicyTest sees them. A query adds those
//! of the addresses that it is about. [`records`] finds and reads single bans, and [`Bans`] knows the ends of all.

mod index;
pub mod records;

pub use self::index::{Bans, InForce};
