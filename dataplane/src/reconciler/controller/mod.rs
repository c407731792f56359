//! The decisions of the control loop.

pub(crate) mod drift;
pub(crate) mod foreign_drops;
mod missing_modules;
pub(crate) mod save_timer;
mod start;
pub(crate) mod trials;
