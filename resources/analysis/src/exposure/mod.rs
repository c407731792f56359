//! Calculates the *exposure* of one host: its rules, who can reach its services, and what it forwards. The types are released in the API.
//!
//! `inventory` lists the services, `reach` finds the clients of each, and `forwarding` finds the open paths between interfaces. The last
//! two read the *cells* of [`crate::access`], which are groups of packets that all rules treat alike.
//!
//! `rules` lists the rules, `ineffective` finds those without an effect, and `exemptions` lists the connections that need no rule. `host`
//! puts the results together, and `drop_problems` adds what other programs drop.

mod drop_problems;
mod exemptions;
mod forwarding;
mod host;
mod ineffective;
mod inventory;
mod reach;
mod rules;
mod service;
#[cfg(test)]
mod tests;

pub use self::exemptions::{Exemption, Exemptions, Purpose};
pub use self::forwarding::{ForwardedPath, Forwarding};
pub use self::host::{Block, Detail, Exposure, HostExposure, ListedNat, PortRemark, blocks};
pub use self::rules::{EndpointExposure, FailsafePort, LastChange, RuleDrop, RuleExposure, RuleUsage};
pub use self::service::{Audience, OpenInterface, Service};
pub use crate::access::Inventory;
