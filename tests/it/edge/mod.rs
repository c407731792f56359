//! Devices behind routers, proxies and load balancers, and hosts without their cluster.

mod bans;
mod devices;
mod entry;
mod images;
mod life;
mod local_rules;
mod network;
mod ports;
mod refused;
mod removal;
mod restore;
mod sites;
mod unattended;
