//! Devices behind routers, proxies and load balancers, and hosts without their cluster.

mod bans;
mod devices;
mod entry;
mod life;
mod local_rules;
mod network;
mod ports;
mod removal;
mod sites;
mod unattended;
