//! What the commands that change something have in common.

pub(crate) mod forecast;
pub(crate) mod gate;
pub(crate) mod held_warnings;
pub(crate) mod login_check;
pub(crate) mod plan;
pub(crate) mod transaction;
pub(crate) mod writer;
