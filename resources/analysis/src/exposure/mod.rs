//! What one host offers to the network: its rules, who reaches its services, and what it forwards.
//!
//! A host answers with its `inventory`. `sides` finds the clients behind each of its interfaces, and `probe` asks the evaluator about
//! one packet of each class of them. `reach` and `forwarding` choose the packets. `rules` lists the rules, `ineffective` finds those
//! without an effect, and `exemptions` the connections that need none. `host` puts the results together.

mod exemptions;
mod forwarding;
mod host;
mod ineffective;
mod inventory;
mod probe;
mod reach;
mod rules;
mod service;
mod sides;
#[cfg(test)]
mod tests;

pub use self::exemptions::{Exemption, Exemptions, Purpose};
pub use self::forwarding::{ForwardedPath, Forwarding};
pub use self::host::{Block, Detail, Exposure, HostExposure, ListedNat, blocks};
pub use self::inventory::Inventory;
pub use self::rules::{EndpointExposure, FailsafePort, LastChange, RuleExposure, RuleUsage};
pub use self::service::{Audience, Opening, Service};
