//! Limits on connections to the API over TLS.
//!
//! A client cannot block clients at other addresses. When there are too many connections, the address with the most of
//! them loses its oldest one. New connections are always accepted.

use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use appliance_consensus::transport::{PendingConnection, PendingConnections, PendingLimits};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

/// TCP connections whose TLS handshake is not finished. After a restart, all hosts behind one NAT
/// address reconnect at once.
const HANDSHAKES: PendingLimits = PendingLimits { total: 1_024, per_source: 512 };

/// Connections after the handshake, until the API accepts the certificate or token of a request. The handshake alone is
/// not enough: the certificate of a removed member has not expired.
const UNAUTHENTICATED: PendingLimits = PendingLimits { total: 1_024, per_source: 512 };

/// Authenticated connections: enough for all nodes of a large cluster and its operators. Further ones count as
/// unauthenticated.
const AUTHENTICATED_MAX: usize = 2_048;

/// How long an unauthenticated connection may wait for its first request, and stay idle between requests.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The connections of one listener.
pub(crate) struct ConnectionLimits {
    handshakes: PendingConnections,
    unauthenticated: PendingConnections,
    authenticated: Arc<Semaphore>,
}

/// The requests of a connection, as far as the limits need them. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Activity(watch::Sender<Requests>);

#[derive(Clone, Copy, Default)]
struct Requests {
    in_progress: usize,
    authenticated: bool,
}

/// A request in progress, until this is dropped.
pub(crate) struct RequestInProgress(Activity);

impl ConnectionLimits {
    pub(crate) fn new() -> ConnectionLimits {
        ConnectionLimits {
            handshakes: PendingConnections::new(HANDSHAKES),
            unauthenticated: PendingConnections::new(UNAUTHENTICATED),
            authenticated: Arc::new(Semaphore::new(AUTHENTICATED_MAX)),
        }
    }

    /// Counts a connection from this address until its TLS handshake ends.
    pub(crate) fn handshake(&self, address: IpAddr) -> PendingConnection {
        self.handshakes.add(address)
    }

    /// Counts a connection after its handshake, and returns the reason when it must be closed.
    pub(crate) async fn exceeded(&self, address: IpAddr, activity: Activity) -> &'static str {
        let mut place = self.unauthenticated.add(address);
        tokio::select! {
            () = place.evicted() => "too many connections from its network",
            () = activity.idle(IDLE_MAX) => "it has sent no authenticated request",
            _permit = self.authenticated(&activity) => {
                drop(place);
                pending().await
            }
        }
    }

    /// Waits until the connection is authenticated and there is room for it.
    async fn authenticated(&self, activity: &Activity) -> Option<OwnedSemaphorePermit> {
        let _ = activity.0.subscribe().wait_for(|requests| requests.authenticated).await;
        // The semaphore is never closed.
        self.authenticated.clone().acquire_owned().await.ok()
    }
}

impl Activity {
    pub(crate) fn begin_request(&self) -> RequestInProgress {
        self.0.send_modify(|requests| requests.in_progress += 1);
        RequestInProgress(self.clone())
    }

    /// Returns when no request is in progress, and none has begun or ended for this time.
    async fn idle(&self, limit: Duration) {
        let mut requests = self.0.subscribe();
        while timeout(limit, requests.changed()).await.is_ok() || requests.borrow().in_progress > 0 {}
    }
}

impl RequestInProgress {
    /// The client has proved who it is. From now on its connection counts as authenticated.
    pub(crate) fn authenticated(&self) {
        self.0.0.send_if_modified(|requests| !std::mem::replace(&mut requests.authenticated, true));
    }
}

impl Drop for RequestInProgress {
    fn drop(&mut self) {
        self.0.0.send_modify(|requests| requests.in_progress -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// Polls once.
    async fn is_ready(future: impl Future) -> bool {
        timeout(Duration::ZERO, future).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn connection_with_a_request_in_progress_is_not_idle() {
        let (activity, limit) = (Activity::default(), Duration::from_millis(1));
        let request = activity.begin_request();
        assert!(timeout(20 * limit, activity.idle(limit)).await.is_err());
        drop(request);
        activity.idle(limit).await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_unauthenticated_connections_are_closed_for_newer_ones() {
        let limits = ConnectionLimits::new();
        let (authenticated, silent) = (Activity::default(), Activity::default());
        let mut connections =
            [authenticated.clone(), silent].map(|activity| Box::pin(limits.exceeded(ADDRESS, activity)));
        for connection in &mut connections {
            assert!(!is_ready(connection).await);
        }
        authenticated.begin_request().authenticated();
        assert!(!is_ready(&mut connections[0]).await);
        let _newer: Vec<_> =
            (0..UNAUTHENTICATED.per_source).map(|_| limits.unauthenticated.add(ADDRESS)).collect();
        let mut closed = Vec::new();
        for connection in &mut connections {
            closed.push(is_ready(connection).await);
        }
        assert_eq!(closed, [false, true]);
    }
}
