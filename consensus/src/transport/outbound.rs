//! Sends to one peer: connects to it, and writes what is queued.
//!
//! All queued payloads are sent in one write. After each failed attempt to connect, the queue is cleared: raft
//! learns that the peer is unreachable, and the peer never receives old messages.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use tokio::time::{Instant, interval, sleep, timeout};

use super::{
    backoff::{Backoff, random_fraction},
    connect::{ConnectError, Established, connect, log_failure},
    connection::{Connection, ConnectionError, FrameReader, FrameWriter},
    connection_status::OutboundState,
    peers::Peer,
    shared::Shared,
    wire::{
        frame::Kind,
        hello::{HELLO_BYTES_MAX, Purpose},
        payload,
        rejection::Rejection,
    },
};
use crate::message::{Payload, Refusal};

/// Bytes of payloads in one write: enough for several TLS records, and few enough that heartbeats do not wait long.
pub(crate) const WRITE_BYTES: usize = 64 * 1_024;

/// The first wait after a failed attempt. It is shorter than an election timeout, so that a peer that restarts takes part
/// in the next election.
const CONNECT_MIN: Duration = Duration::from_millis(100);

/// The longest wait. So a peer that returns after hours is reached within two seconds.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Wait after a rejection, which only an operator can resolve.
const REJECTED_RETRY: Duration = Duration::from_secs(10);

/// The shortest wait between two attempts. Without it, two members that reject each other would reconnect endlessly.
const RETRY_MIN: Duration = Duration::from_millis(50);

/// A shorter connection counts as a failed attempt.
const SUCCESS_MIN: Duration = Duration::from_secs(1);

/// A connection is replaced at this age, so that no certificate is trusted for long after it has expired.
const AGE_MAX: Duration = Duration::from_secs(4 * 3_600);

/// A keepalive after other frames is sent this much later than its interval.
const KEEPALIVE_MARGIN: Duration = Duration::from_millis(250);

/// Time limit for sending the rest of the queue when the transport stops.
const STOP_TIMEOUT: Duration = Duration::from_millis(300);

/// How an attempt to send to the peer ended.
enum Attempt {
    NoAddress,
    Failed,
    Rejected,
    /// The connection was in use for some time.
    Succeeded,
    /// This node has begun to follow the peer.
    Paused,
    Stopping,
}

/// Why a connection is not used any longer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Ended {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error("the member has restarted")]
    Restarted,
    /// It has reached [`AGE_MAX`], or its hello has an old setting.
    #[error("it is replaced by a new one")]
    Outdated,
    #[error("this member stops")]
    Stopping,
}

/// Sends to one peer until the transport stops. The task is aborted when the peer leaves the cluster.
pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut backoff = Backoff::new(CONNECT_MIN, CONNECT_MAX);
    let mut addresses = shared.addresses.clone();
    let mut learned = shared.options.learned.subscribe();
    let mut tls = shared.options.tls.clone();
    while !*shared.stop.borrow() {
        addresses.mark_unchanged();
        learned.mark_unchanged();
        tls.mark_unchanged();

        let outcome = attempt(&shared, &peer).await;

        let is_rejected = matches!(outcome, Attempt::Rejected);
        let wait = match outcome {
            Attempt::Succeeded => {
                backoff.reset();
                RETRY_MIN
            }
            Attempt::Failed => backoff.next(random_fraction()),
            Attempt::Rejected => REJECTED_RETRY,
            Attempt::NoAddress => {
                tokio::select! {
                    // The next attempt clears the queue.
                    () = peer.queued.notified() => RETRY_MIN,
                    () = peer.peer_connected.notified() => Duration::ZERO,
                    _ = addresses.changed() => Duration::ZERO,
                    () = shared.stopping() => return,
                }
            }
            Attempt::Paused => continue,
            Attempt::Stopping => return,
        };

        // Nothing shortens the first `RETRY_MIN` of the wait. The rest ends early if something changes that can make an attempt succeed.
        sleep(wait.min(RETRY_MIN)).await;
        let pause = async {
            sleep(wait.saturating_sub(RETRY_MIN)).await;
            if is_rejected {
                shared.rejection.pause().await;
            }
        };
        tokio::select! {
            () = pause => {}
            () = peer.peer_connected.notified() => {}
            _ = addresses.changed() => {}
            _ = learned.changed() => {}
            _ = tls.changed() => {}
            () = shared.stopping() => return,
        }
    }
}

/// Connects, and sends until the connection ends.
///
/// The attempt pauses while this node follows the peer as a replica. Otherwise both connections would take from one queue, and the
/// replica's status could leave on this one, although the peer awaits it on the other. A running handshake is completed first, because the
/// peer warns about a broken one.
async fn attempt(shared: &Shared, peer: &Peer) -> Attempt {
    let mut followed = peer.followed.subscribe();
    let connecting = async {
        drop(followed.wait_for(|followed| !followed).await);
        connect(shared, peer, Purpose::Raft).await
    };
    let connected = tokio::select! {
        connected = connecting => connected,
        () = shared.stopping() => return Attempt::Stopping,
    };
    tokio::select! {
        biased;
        _ = followed.wait_for(|followed| *followed) => Attempt::Paused,
        attempt = send_or_fail(shared, peer, connected) => attempt,
    }
}

async fn send_or_fail(shared: &Shared, peer: &Peer, connected: Result<Established, ConnectError>) -> Attempt {
    let error = match connected {
        Ok(established) => return send(shared, peer, established).await,
        Err(error) => error,
    };
    peer.clear_queue().report(&shared.raft, peer.member, &Refusal::NoLeader);
    let (state, attempt) = match error {
        ConnectError::NoAddress => (OutboundState::NoAddress, Attempt::NoAddress),
        ConnectError::Unreachable(reason) => {
            (OutboundState::Connecting { failure: Some(reason) }, Attempt::Failed)
        }
        ConnectError::Rejected(reason) => (OutboundState::Rejected { reason }, Attempt::Rejected),
    };
    if !matches!(attempt, Attempt::NoAddress) {
        shared.raft.unreachable(peer.member);
    }
    peer.set_state(state);
    attempt
}

async fn send(shared: &Shared, peer: &Peer, established: Established) -> Attempt {
    let Established { mut connection, address, incarnation, advertise } = established;
    tracing::info!("connected to member {:016x} at {address}", peer.member);
    peer.set_state(OutboundState::Connected { address: address.clone() });

    let start = Instant::now();
    let ended = send_until_end(shared, peer, &mut connection, incarnation, advertise).await;
    peer.set_state(OutboundState::Connecting { failure: None });
    // The last messages may be lost.
    shared.raft.unreachable(peer.member);
    match ended {
        Ended::Stopping => return Attempt::Stopping,
        Ended::Outdated => return Attempt::Succeeded,
        Ended::Connection(ConnectionError::Rejected(rejection)) => {
            shared.rejected(peer.member, &rejection).await;
            let reason = format!("at {address}: {}", ConnectionError::Rejected(rejection));
            log_failure(shared, peer, &reason);
            peer.set_state(OutboundState::Rejected { reason });
            return Attempt::Rejected;
        }
        ended => tracing::info!("connection to member {:016x} at {address} ended: {ended}", peer.member),
    }
    if start.elapsed() < SUCCESS_MIN { Attempt::Failed } else { Attempt::Succeeded }
}

async fn send_until_end(
    shared: &Shared,
    peer: &Peer,
    connection: &mut Connection,
    incarnation: u64,
    mut advertise: watch::Receiver<Vec<String>>,
) -> Ended {
    tokio::select! {
        ended = receive_rejection(&mut connection.reader) => ended,
        ended = write_queued(shared, peer, &mut connection.writer) => ended,
        () = peer.replaced(incarnation) => Ended::Restarted,

        // The next hello has the new addresses of this member.
        Ok(()) = advertise.changed() => Ended::Outdated,
    }
}

/// The peer sends nothing on this connection except keepalives and a rejection.
async fn receive_rejection(reader: &mut FrameReader) -> Ended {
    match reader.frame(HELLO_BYTES_MAX).await {
        Ok(frame) if frame.kind == Kind::Rejection => {
            ConnectionError::Rejected(Rejection::read(&frame.body)).into()
        }
        Ok(_) => ConnectionError::Closed.into(),
        Err(error) => error.into(),
    }
}

/// Sends what is queued for the peer, and keepalives.
pub(crate) async fn write_queued(shared: &Shared, peer: &Peer, writer: &mut FrameWriter) -> Ended {
    // Random, because otherwise all connections of a cluster that started at once would expire at once.
    let age_max = AGE_MAX.mul_f64(1.0 - 0.1 * random_fraction());
    let expiry = Instant::now() + age_max;
    let mut keepalive = interval(writer.keepalive);
    let mut payloads = Vec::new();
    loop {
        let dropped = peer.take(WRITE_BYTES, &mut payloads);
        if dropped.appends {
            tracing::debug!("member {:016x} reads too slowly: appends were dropped", peer.member);
        }
        dropped.report(&shared.raft, peer.member, &Refusal::Busy);
        if !payloads.is_empty() {
            // Any frame shows that this node runs. The margin lets the status, which is sent each second, replace the keepalive.
            keepalive.reset_after(writer.keepalive + KEEPALIVE_MARGIN);
        }
        if let Err(error) = write(peer, writer, &mut payloads).await {
            return Ended::Connection(error);
        }
        if peer.has_queued() {
            continue;
        }

        // The queue is empty: end a connection that is too old, or wait for more to send.
        if Instant::now() >= expiry {
            writer.close().await;
            return Ended::Outdated;
        }
        tokio::select! {
            () = peer.queued.notified() => {}
            _ = keepalive.tick() => {
                if let Err(error) = writer.send_keepalive().await {
                    return Ended::Connection(error);
                }
            }
            () = shared.stopping() => {
                let _ = timeout(STOP_TIMEOUT, write_rest(peer, writer)).await;
                return Ended::Stopping;
            }
        }
    }
}

/// Sends these payloads in one write.
pub(crate) async fn write(
    peer: &Peer,
    writer: &mut FrameWriter,
    payloads: &mut Vec<Payload>,
) -> Result<(), ConnectionError> {
    if payloads.is_empty() {
        return Ok(());
    }
    let count = payloads.len() as u64;
    payloads.drain(..).for_each(|payload| encode(writer.out(), &payload));
    flush(peer, writer, count).await
}

/// Appends the frames of a payload.
pub(crate) fn encode(out: &mut Vec<u8>, payload: &Payload) {
    if let Err(error) = payload::write(out, payload) {
        // Only an invalid entry in the local log can fail here.
        tracing::error!(%error, "a payload cannot be encoded and is not sent");
    }
}

/// Sends the encoded payloads.
pub(crate) async fn flush(
    peer: &Peer,
    writer: &mut FrameWriter,
    payloads: u64,
) -> Result<(), ConnectionError> {
    let bytes = writer.flush().await? as u64;
    peer.update(|connections| {
        connections.sent += payloads;
        connections.sent_bytes += bytes;
    });
    Ok(())
}

async fn write_rest(peer: &Peer, writer: &mut FrameWriter) {
    let mut payloads = Vec::new();
    while peer.has_queued() {
        peer.take(WRITE_BYTES, &mut payloads);
        if write(peer, writer, &mut payloads).await.is_err() {
            return;
        }
    }
    writer.close().await;
}
