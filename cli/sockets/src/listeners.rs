//! The ports on which processes wait for clients on other hosts.

use std::collections::BTreeMap;
use std::io;

use crate::table;
pub use crate::table::Transport;

/// The name of the process for each port. It is empty if it is not known.
pub fn list() -> io::Result<BTreeMap<(Transport, u16), String>> {
    let (mut listeners, owners) = (BTreeMap::new(), table::owners(|_| true));
    for transport in [Transport::Tcp, Transport::Udp] {
        for row in table::read(transport)?.iter().filter(|row| row.listens(transport)) {
            listeners
                .insert((transport, row.local.port()), owners.get(&row.inode).cloned().unwrap_or_default());
        }
    }
    Ok(listeners)
}
