//! Devices behind routers, proxies and load balancers, and hosts without their cluster.

mod entry;
mod local_rules;
mod network;
mod ports;
mod sites;
