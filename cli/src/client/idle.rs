//! The keep-alive connection that the client holds between two requests.
//!
//! A prompt or an editor can delay the next request for a long time. The outcome of a write to a lost connection would be unknown, so a
//! connection is used again only if it is recent and still open.

use std::time::Duration;

use appliance_client::Sender;
use tokio::time::Instant;

/// A connection that was idle for longer is not reused. The node closes a connection after 75 idle seconds, and a NAT router can forget one
/// without telling either side.
const IDLE_MAX: Duration = Duration::from_secs(30);

pub(super) struct IdleConnection {
    sender: Sender,
    since: Instant,
}

impl IdleConnection {
    pub(super) fn new(sender: Sender) -> IdleConnection {
        IdleConnection { sender, since: Instant::now() }
    }

    /// Returns the connection if it can carry another request.
    pub(super) async fn reuse(mut self) -> Option<Sender> {
        if self.since.elapsed() > IDLE_MAX {
            return None;
        }

        // A prompt blocks the runtime's only thread. The runtime must poll the socket to notice that the node has closed it.
        tokio::task::yield_now().await;

        self.sender.ready().await.ok()?;
        Some(self.sender)
    }
}
