//! The description of a host's network: which way a packet takes through the host, before any policy applies.
//!
//! [`HostNetwork`] has the interfaces, and combines `routing` with the `translation` of destinations and the `source_translation`.
//! `summary` and `nat_outline` reduce it to what the cluster stores.
//! The dataplane reads it from the kernel, and `protection::Scope` says which interfaces lead to guests.
//! `forward_policy` and `forwarded_paths` tell which forwarded connections another table is certain to drop, and
//! `foreign_ban` which connections of one client.

mod address;
mod bridge_filter;
mod bridges;
mod consents;
pub mod docker;
mod foreign_ban;
mod forward_policy;
#[cfg(test)]
mod forward_tests;
mod forwarded_paths;
mod host;
mod nat_outline;
mod own_nat;
mod patterns;
mod pods;
mod published;
pub mod resolvers;
mod routing;
mod source_translation;
mod stable_names;
mod summary;
#[cfg(test)]
mod tests;
mod translation;

pub use self::address::{anybody, is_internal_bridge_address, is_public};
pub use self::bridge_filter::{BridgedNetworks, ForwardedEnds};
pub use self::bridges::ContainerNetworks;
pub use self::foreign_ban::{BanHook, ForeignBan};
pub use self::forward_policy::{ForwardCondition, ForwardPolicy, TrackedState};
pub use self::forwarded_paths::ForeignDrops;
pub use self::host::{BridgeFilter, HostNetwork, Interface, Received};
pub use self::own_nat::{CLOSE_FORWARDING_FIRST, IPV6_FORWARDING, OWN_NAT_TABLE, ReservedPort};
pub use self::patterns::NoPackets;
pub use self::pods::{DNS_CACHE, is_pod_interface};
pub use self::published::Published;
pub use self::routing::{MAIN_TABLE, Route, RouteKind, Routing, RoutingRule};
pub use self::source_translation::SourceTranslation;
pub use self::stable_names::{StableEnd, StableNames};
pub use self::summary::{STORED_INTERFACES_MAX, STORED_ROUTES_MAX};
pub use self::translation::{Arrival, Translation};
