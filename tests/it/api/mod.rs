//! The API of one node, and `appliance ctl` as its client.

mod ctl_commands;
mod floods;
mod prune;
mod unauthenticated;
