//! Opens the node's own TCP connections to other members, to its entry and to its proxy.
//!
//! Each socket gets the priority [`NODE_PRIORITY`], by which the kernel rules recognise it, so that no policy closes these connections.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use appliance_consensus::transport::connect_with_priority;
use appliance_resources::packet::always_open::NODE_PRIORITY;
use futures_util::future::select_ok;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

/// Upper limit for the addresses that are tried for one name.
const RESOLVED_MAX: u32 = 8;

/// The next address of a name is tried after this time, because one of several load balancers may be down.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(500);

/// Connects to `host:port`. If the name has several addresses, their attempts overlap, and the first connection wins.
pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut attempts = Vec::new();
    for (position, address) in (0..RESOLVED_MAX).zip(lookup_host(address).await?) {
        attempts.push(Box::pin(connect_after(NEXT_ADDRESS_DELAY * position, address)));
    }
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    Ok(select_ok(attempts).await?.0)
}

async fn connect_after(delay: Duration, address: SocketAddr) -> io::Result<TcpStream> {
    sleep(delay).await;
    connect_with_priority(address, NODE_PRIORITY).await
}
