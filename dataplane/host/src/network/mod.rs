//! Reads the description of this host's network (`appliance_resources::network`). All calls block.
//!
//! `reader` puts the interfaces, the DNAT rules, the `routing` and the [`resolvers`] together.

mod reader;
pub mod resolvers;
mod routing;

pub use self::reader::{NetworkReader, read};
pub use self::routing::READ_ROUTES_MAX;
