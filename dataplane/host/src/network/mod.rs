//! Reads the description of this host's network (`appliance_resources::network`). All calls block, except in `follow`.
//!
//! `reader` puts the interfaces, the `bridges`, the DNAT rules, the `routing` and the [`resolvers`] together.

mod bridges;
mod follow;
mod reader;
pub mod resolvers;
mod routing;

pub use self::follow::follow_bridges;
pub use self::reader::{NetworkReader, read};
pub use self::routing::READ_ROUTES_MAX;
