//! `--probe HOST:PORT`: opens new TCP connections from the operator's machine, to check that a change on trial has not closed them.

use std::time::Duration;

use tokio::net::TcpStream;

/// Time limit for a connection. A lost packet is repeated after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of checks with new connections while the change is in force.
const ROUNDS: usize = 2;

/// Connects to all addresses `ROUNDS` times. This is the check while the trial is in force.
pub(super) async fn repeat(addresses: &[String]) -> Result<(), String> {
    for _ in 0..ROUNDS {
        connect(addresses).await?;
    }
    Ok(())
}

/// Connects to all addresses. The error names the first one without an answer.
pub(super) async fn connect(addresses: &[String]) -> Result<(), String> {
    for address in addresses {
        let failed = |why: String| format!("no TCP connection to {address}: {why}");
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await {
            Ok(Ok(stream)) if is_to_own_address(&stream) => {
                return Err(format!(
                    "{address} is this machine, so policy does not apply to the probe: run it on another one"
                ));
            }
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(failed(error.to_string())),
            Err(_) => return Err(failed(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()))),
        }
    }
    Ok(())
}

/// Whether the connection stays on this machine. A loopback address does not count, because it can be a tunnel to another machine.
fn is_to_own_address(stream: &TcpStream) -> bool {
    let ends = stream.local_addr().ok().zip(stream.peer_addr().ok());
    ends.is_some_and(|(local, peer)| local.ip() == peer.ip() && !peer.ip().is_loopback())
}
