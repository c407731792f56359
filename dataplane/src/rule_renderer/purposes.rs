//! The labels of the built-in rules that stand for a [`Check`](appliance_resources::packet::check::Check).
//!
//! The kernel reports only the label of a rule, so the renderer and the readers of traces and counters share these constants.

pub(crate) const BLOCKED: &str = "blocked";
pub(crate) const OBSERVED: &str = "observed";
pub(crate) const INVALID: &str = "invalid";
/// The name of the policy or profile follows.
pub(crate) const FULL_LIMIT: &str = "full limit of ";
/// The name of the tier follows.
pub(crate) const END_OF_TIER: &str = "end of tier ";
pub(crate) const END: &str = "no rule matched";
pub(crate) const FORWARDING_CLOSED: &str = "forwarding is closed";
pub(crate) const ONLY_FOR_NAT: &str = "this host forwards only for NAT";
pub(crate) const CONTAINER_ADDRESS: &str = "address of a container";

// A rule whose label begins with one of these accepts a packet only to leave it to another stage.
pub(crate) const FORWARDED: &str = "forwarded packet";
pub(crate) const WORKLOAD_INTERFACE: &str = "workload interface";
pub(crate) const TRANSLATED: &str = "destination changed by NAT";
