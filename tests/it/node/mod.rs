//! One node on its host: errors, durability, systemd units and platforms.

mod durability;
mod errors;
mod platforms;
mod stored_data;
mod units;
