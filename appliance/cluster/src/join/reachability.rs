//! Checks during a join whether a member can connect to the new node, which NAT or a firewall may prevent.
//!
//! The node has no certificate yet. So it sends its random member id on its peer port, which no other host at that address would.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::records::MemberId;

/// A slower node begins as a replica. The leader adds it to the Raft group when it can connect.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Whether the node answers at one of its peer addresses.
pub(crate) async fn check(addresses: &[String], member: MemberId) -> bool {
    let ask = async |address: &String| match TcpStream::connect(address).await?.read_u64().await? {
        id if id == member.0 => Ok(()),
        _ => Err(io::Error::from(io::ErrorKind::InvalidData)),
    };
    let attempts = addresses.iter().map(|address| Box::pin(ask(address)));
    !addresses.is_empty() && matches!(timeout(TIMEOUT, select_ok(attempts)).await, Ok(Ok(_)))
}

/// Answers a check at each of the node's addresses. Later connections are those of Raft, and wait for the transport.
pub(crate) async fn answer(listener: &TcpListener, member: MemberId, addresses: usize) -> Infallible {
    for _ in 0..addresses {
        if let Ok((mut stream, _)) = listener.accept().await {
            // The member then takes this node for unreachable.
            let _ = stream.write_u64(member.0).await;
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_host_at_the_address_does_not_count() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = [listener.local_addr().expect("an address").to_string()];
        let checks = async { [check(&address, MemberId(8)).await, check(&address, MemberId(7)).await] };
        tokio::select! {
            found = checks => assert_eq!(found, [false, true]),
            never = answer(&listener, MemberId(7), 2) => match never {},
        }
    }
}
