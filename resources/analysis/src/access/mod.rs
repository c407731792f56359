//! Who can reach what on a host, and what a change of policy does to that.
//!
//! ```text
//!   policy ────► state ─► conditions, sets ─► space ─┐                              ┌─► table: one state
//!                                                    ├─► search ─► cells ─► naming ─┼─► change: two states
//!   inventory ─► sides ─► links ─────────────────────┘                              └─► findings: a judge's results
//! ```
//!
//! The search divides the first packets of a host into *cells*, within which no condition differs, and evaluates one packet of each. So
//! the peers of a row come from verdicts, and labels and lists only name them. `focus` limits the search to the ports that a change
//! concerns, `hosts` runs it once for all hosts that are alike, and `layout` arranges the rows.
//!
//! `walk` goes through the cells of one port, for `search` and for `excerpt`. An excerpt sums up the cells of one socket or one forwarded
//! path, which is the form that the released formats of `exposure` need.
//!
//! `any_network` lets the search visit the cells that cannot occur at present too. `gains` uses it to find out whether a change opens
//! anything at a host.
//!
//! `row`, `ports`, `peers` and `decision` have the types of the API, each with its words for people.

mod any_network;
mod cells;
mod change;
mod conditions;
mod decision;
mod dns_names;
mod excerpt;
mod findings;
mod focus;
mod gains;
mod hosts;
mod inventory;
mod layout;
mod links;
mod naming;
mod nat_conditions;
mod nat_index;
mod peers;
mod ports;
mod row;
mod search;
mod selector_names;
mod sets;
mod sides;
mod space;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod walk;

pub use self::change::{AccessChange, ChangeScope, HostGroup};
pub use self::decision::{AccessDecision, AccessOutcome, Cause, DecidingRule, Translation};
pub use self::inventory::Inventory;
pub use self::peers::{Addresses, Group, Peers, PeersPart};
pub use self::ports::Ports;
pub use self::row::{
    Access, AccessRow, ChangedRow, Connection, Detour, LostClient, Share, Target, Unknown, Way,
};
pub use self::table::AccessTable;
pub(crate) use self::{
    any_network::AnyNetwork,
    excerpt::{Excerpts, PortExcerpts, Summary},
    findings::{Found, search_hosts},
    gains::Gains,
    inventory::{SERVICES_MAX, assumed_network},
    search::HostSearch,
    sides::{LINK_LOCAL, Side, stranger},
    state::State,
};
