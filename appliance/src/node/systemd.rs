//! Reports to systemd that the node is ready, alive or stopping (`sd_notify(3)`). Without systemd nothing happens.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use std::{env, io};

/// The node serves requests.
pub(crate) const READY: &str = "READY=1";

/// The node is stopping.
pub(crate) const STOPPING: &str = "STOPPING=1";

/// Whether systemd has started this process, and will start it again.
pub(crate) fn supervises() -> bool {
    socket().is_some()
}

/// Sends a state. A failure is only logged.
pub(crate) fn notify(state: &str) {
    let Some(socket) = socket() else { return };
    if let Err(error) = send(&socket, state) {
        tracing::warn!("cannot send {state} to systemd: {error}");
    }
}

/// Tells systemd that the runtime still runs its tasks. Otherwise systemd restarts the node after `WatchdogSec`. Raft is not
/// checked: it waits for the disk, and a restart would not make that faster.
pub(crate) async fn feed_watchdog() {
    let limit =
        env::var("WATCHDOG_USEC").ok().and_then(|micros| micros.parse().ok()).map(Duration::from_micros);
    while let Some(limit) = limit.filter(|limit| !limit.is_zero()) {
        notify("WATCHDOG=1");
        tokio::time::sleep(limit / 4).await;
    }
}

fn socket() -> Option<String> {
    env::var("NOTIFY_SOCKET").ok().filter(|socket| !socket.is_empty())
}

fn send(socket: &str, state: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_sent_to_both_kinds_of_sockets() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("notify");
        let named = UnixDatagram::bind(&path).expect("bound");
        let abstract_name = format!("appliance-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&abstract_name).expect("name");
        let unnamed = UnixDatagram::bind_addr(&address).expect("bound");

        for (receiver, socket) in
            [(named, path.display().to_string()), (unnamed, format!("@{abstract_name}"))]
        {
            send(&socket, READY).expect("sent");
            let mut datagram = [0; 32];
            let length = receiver.recv(&mut datagram).expect("received");
            assert_eq!(&datagram[..length], READY.as_bytes());
        }
    }
}
