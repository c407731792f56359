//! The emergency switch behind the commands `disarm` and `arm`: lets all packets pass on this host for a limited time, and enforces the
//! policy again.
//!
//! This needs only the kernel: no daemon, no `nft` program and no disk. A rule of each stage accepts all
//! packets while a set has members (`rule_renderer::disarm_rules`). The kernel removes the members when the time is over.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::nft::netlink::{Netlink, NetlinkError};
use crate::nft::{Element, Family, SetKind};
use crate::rule_renderer::disarm_rules::DISARMED;

/// Why the set was not changed.
#[derive(Debug, thiserror::Error)]
pub enum DisarmError {
    /// There is no table, or it is dormant.
    #[error("nothing is enforced on this host: there is no active table inet {0}")]
    NotEnforcing(String),
    /// The kernel refuses the change.
    #[error("cannot change the firewall by netlink: {0}")]
    Netlink(#[from] io::Error),
}

/// The firewall of this host, in the network namespace of the calling thread.
pub struct Firewall {
    netlink: Netlink,
    table: String,
}

impl Firewall {
    /// Fails if `table` does not filter packets.
    pub fn open(table: &str) -> Result<Firewall, DisarmError> {
        let (netlink, table) = (Netlink::open()?, table.to_owned());
        match netlink.is_active(&table)? {
            true => Ok(Firewall { netlink, table }),
            false => Err(DisarmError::NotEnforcing(table)),
        }
    }

    /// Accepts all packets until `timeout` has passed.
    pub fn disarm(&self, timeout: Duration) -> Result<(), DisarmError> {
        self.fill(&Family::ALL.map(Element::Family), timeout)
    }

    /// Enforces the policy again. Returns whether the host was disarmed.
    pub fn arm(&self) -> Result<bool, DisarmError> {
        let was_disarmed = self.netlink.expires_in(&self.table, DISARMED)?.is_some();
        self.fill(&[], Duration::ZERO).map(|()| was_disarmed)
    }

    /// Other tables of this host that drop packets, for example `ip filter`.
    pub fn other_tables_that_drop(&self) -> io::Result<BTreeSet<String>> {
        self.netlink.tables().other_tables_that_drop(&self.table)
    }

    fn fill(&self, members: &[Element], timeout: Duration) -> Result<(), DisarmError> {
        let filled = self.netlink.fill(&self.table, (DISARMED, SetKind::Families), members, timeout);
        filled.map_err(|error| match error {
            NetlinkError::Missing(_) => io::Error::other("the table is incomplete; start the node").into(),
            NetlinkError::Refused { error, .. } | NetlinkError::Io(error) => error.into(),
            NetlinkError::Stale => io::Error::from(io::ErrorKind::Interrupted).into(),
        })
    }
}
