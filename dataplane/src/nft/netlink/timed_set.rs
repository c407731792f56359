//! Fills *timed sets* by netlink, and reads how long their members remain. The kernel itself removes the members of such a set after a
//! timeout, which ends a trial or a disarm without any process.

use std::io;
use std::time::Duration;

use appliance_host::netlink::wire::{attribute, be64};

use crate::nft::netlink::elements::fill_batch;
use crate::nft::netlink::{Netlink, NetlinkError};
use crate::nft::ruleset::{Element, SetKind};

/// `NFTA_SET_ELEM_EXPIRATION`, in milliseconds.
const ELEMENT_EXPIRATION: u16 = 5;

impl Netlink {
    /// Replaces all members of a timed set. The kernel removes the new ones after `timeout`.
    pub(crate) fn fill(
        &self,
        table: &str,
        set: (&str, SetKind),
        members: &[Element],
        timeout: Duration,
    ) -> Result<(), NetlinkError> {
        self.commit(|first| fill_batch(table, set, members, timeout, first))
    }

    /// The time until the last member of a timed set expires. `None` if the set is empty or does not exist.
    pub(crate) fn expires_in(&self, table: &str, set: &str) -> io::Result<Option<Duration>> {
        let mut last = None;
        let each = |element: &[u8]| last = last.max(attribute(element, ELEMENT_EXPIRATION).and_then(be64));
        // A change during the listing is seen by the next one.
        match self.each_element(table, set, each) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(last.map(Duration::from_millis)),
        }
    }
}
