//! Hosts that use DNS: a [`Resolver`] whose answers a test chooses, the [`HostFiles`] that point to it, and an [`Internet`] with both.

mod files;
mod internet;
mod resolver;

pub use self::files::HostFiles;
pub use self::internet::Internet;
pub use self::resolver::{Record, Resolver, ask, ask_briefly};
