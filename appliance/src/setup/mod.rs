//! The commands that set up a host: [`install`] writes the [`files`] of an installation, and [`reset`] empties the data directory.
//!
//! The packages contain the result of `appliance install --root`, so all ways of installing have the same files.

mod files;
pub(crate) mod install;
pub(crate) mod reset;
mod system;
