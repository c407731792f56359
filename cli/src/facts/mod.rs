//! Turns the responses of a node into typed rows, for the views and for the web page.
//!
//! A view chooses its layout and its colours by the type of a row, and never by its words. Nothing here uses a view.
//!
//! The files share these terms:
//!
//! * The *exposure* of a host is the node's description of its rules, its listening services and its forwarding.
//! * The *access table* of a host has one row for each service, which says who reaches it. A *share* is the part of the clients in a row
//!   that get the same decision.
//! * A *plan* has the rows of the access tables that a change alters.
//! * A *gap* is something that a host does not filter, or does not enforce as written.
//! * A *guest* is a container or a virtual machine behind a bridge of the host, such as `docker0`.

pub(crate) mod clock;
pub(crate) mod consequences;
pub(crate) mod denied_flows;
pub(crate) mod detail;
pub(crate) mod fact;
mod forward_rows;
pub(crate) mod host;
pub(crate) mod import;
pub(crate) mod lagging;
pub(crate) mod open_ports;
pub(crate) mod plan;
pub(crate) mod port_rows;
pub(crate) mod preview;
pub(crate) mod reason;
pub(crate) mod report;
pub(crate) mod rule_cells;
pub(crate) mod service_lines;
pub(crate) mod token;
pub(crate) mod trace;
pub(crate) mod words;
pub(crate) mod wrapping;
