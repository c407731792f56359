//! Checks during a join whether a member and the new node can connect to each other, which NAT or a firewall may prevent. A node that fails
//! the check begins as a replica.
//!
//! 1. The member connects to the peer port of the node, and sends the number of its own peer port ([`check`]).
//! 2. The node connects to that port, to test the other direction ([`answer`]).
//! 3. If that works, the node sends its member id. The node has no certificate yet, but no other host at that address knows this random id.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::peers::own_socket;
use crate::records::MemberId;

/// Time limit for the check. A slower node begins as a replica, and the leader adds it to the Raft group when it can connect.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long the node waits for the port of the member.
const PORT_TIMEOUT: Duration = Duration::from_millis(300);

/// The member's side: whether the node answers at one of its peer addresses. With `own_port`, the node answers only if it can connect to
/// that port of the member.
pub(crate) async fn check(addresses: &[String], member: MemberId, own_port: Option<u16>) -> bool {
    let attempts = addresses.iter().map(|address| Box::pin(ask(address, member, own_port)));
    !addresses.is_empty() && matches!(timeout(TIMEOUT, select_ok(attempts)).await, Ok(Ok(_)))
}

async fn ask(address: &str, member: MemberId, own_port: Option<u16>) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    if let Some(port) = own_port {
        stream.write_u16(port).await?;
    }

    if stream.read_u64().await? == member.0 { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// The node's side: answers one connection for each of its addresses, and then never returns. Later connections are those of Raft, and wait
/// for the transport.
pub(crate) async fn answer(listener: &TcpListener, member: MemberId, addresses: usize) -> Infallible {
    for _ in 0..addresses {
        if let Ok((mut stream, from)) = listener.accept().await
            && reaches_peer_port(&mut stream, from.ip()).await
        {
            // If this write fails, the member takes the node for unreachable.
            let _ = stream.write_u64(member.0).await;
        }
    }
    std::future::pending().await
}

/// Whether this node can connect to the port that the member sends. Also true if the member sends none.
async fn reaches_peer_port(stream: &mut TcpStream, member: IpAddr) -> bool {
    let Ok(Ok(port)) = timeout(PORT_TIMEOUT, stream.read_u16()).await else { return true };
    let address = SocketAddr::new(member.to_canonical(), port).to_string();

    matches!(timeout(TIMEOUT, own_socket::connect(&address)).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_host_at_the_address_does_not_count() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let is_found = async |member| ask(&address, MemberId(member), None).await.is_ok();
        let checks = async { [is_found(8).await, is_found(7).await] };
        tokio::select! {
            found = checks => assert_eq!(found, [false, true]),
            never = answer(&listener, MemberId(7), 2) => match never {},
        }
    }
}
