//! Reads this host's network into one description, whose types are in `appliance_resources::network`.
//!
//! `reader` combines the interfaces, the `bridges`, the DNAT rules, the `routing` and the [`resolvers`]. All calls block, except those in
//! `follow`, which polls what is behind each bridge.

mod bridges;
mod follow;
mod reader;
pub mod resolvers;
mod routing;

pub use self::follow::follow_bridges;
pub use self::reader::{NetworkReader, read};
pub use self::routing::READ_ROUTES_MAX;
