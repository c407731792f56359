//! What the everyday commands show, on a terminal and in a pipe.
//!
//! A view writes to a [`page::Page`], which knows the style of its [`screen::Screen`]. The
//! words for a rule and for a verdict come from the node (`appliance_analysis::words`).
//!
//! Nothing here prints, or asks a node. A view takes its rows from `facts`, as the web page does.
//!
//! A new everyday command needs a view here, a line in `cli/testdata/views/situations.sh`, a step in `tests/it/terminal/first_hour.rs`,
//! and a step in `tests/bench/src/programs/scaling.rs`, which runs it at two sizes.

pub(crate) mod change;
pub(crate) mod cluster;
pub(crate) mod flows;
pub(crate) mod history;
pub(crate) mod hosts;
pub(crate) mod import;
pub(crate) mod page;
pub(crate) mod plan;
mod port_cells;
mod port_runs;
pub(crate) mod port_status;
mod remedy;
pub(crate) mod report;
pub(crate) mod screen;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod stopped_working;
pub(crate) mod table;
pub(crate) mod trace;
