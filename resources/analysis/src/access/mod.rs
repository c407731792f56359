//! Calculates who can reach what on a host, and what a change of policy does to that.
//!
//! There are too many packets to try each. So the search divides the first packets of a host into *cells*, within which no rule makes a
//! difference, and evaluates one packet of each. With `allow 5432/tcp --from 10.0.0.0/24`, the port 5432 has two cells: the clients in that
//! network, and all others. The peers of a row thus come from verdicts, and labels and lists only give them names.
//!
//! ```text
//!   policy ────► state ─► conditions, sets ─► space ─┐                              ┌─► table: one state
//!                                                    ├─► search ─► cells ─► naming ─┼─► change: two states
//!   inventory ─► sides ─► links ─────────────────────┘                              └─► findings: a judge's results
//! ```
//!
//! The files share these terms:
//!
//! * A *state* is one version of the policy, such as that before a change (`state`).
//! * A *way* is incoming, outgoing or forwarded. A *peer* is the client, or the server of an outgoing connection (`row`).
//! * A *condition* is a set of packets that a rule or a built-in check treats alike (`conditions`).
//! * A *class* is a number for all addresses that no condition tells apart (`sets`).
//! * A *port number* combines a protocol and a port (`ports`).
//! * A *link* is an interface with the peers behind it (`links`). A *place* is the other end: an address of the host, or a server behind it.
//! * The *focus* is the part of the packets that a search must visit, such as the ports of the changed rules (`focus`).
//! * A *judge* is a function that gets one packet of each cell, and returns a result for the cell (`search`).
//!
//! `hosts` runs the search once for all hosts that are alike, and `layout` arranges the rows. `walk` goes through the cells of one port, for
//! `search` and for `excerpt`, which sums up the cells of one socket for `exposure`. `any_network` lets the search visit the cells that
//! cannot occur at present too, and `gains` uses it to find out whether a change opens anything.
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
