//! Sends snapshots to one peer, one at a time.
//!
//! A thread reads the state into a few chunks, so that the memory does not depend on the size of the state. Each wait
//! has a time limit, but the whole transfer has none: a large state on a slow link takes as long as it needs.

use std::io::Write;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use raft::eraftpb::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{interval, sleep, timeout};

use super::chunks::{BodyChecksum, CHUNK_BYTES_MAX, CHUNKS_QUEUED_MAX, ChunkWriter};
use crate::message::{Payload, SnapshotBody};
use crate::transport::backoff::{Backoff, random_fraction};
use crate::transport::connect::{ConnectError, connect};
use crate::transport::connection::{Connection, ConnectionError, FrameReader, FrameWriter};
use crate::transport::peers::Peer;
use crate::transport::shared::Shared;
use crate::transport::snapshot_job::SnapshotJob;
use crate::transport::wire::frame::{self, Kind};
use crate::transport::wire::hello::{HELLO_BYTES_MAX, Purpose};
use crate::transport::wire::payload;
use crate::transport::wire::rejection::Rejection;

/// Time limit for reading the next chunk of the state.
const READ_CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for sending one chunk, long enough for a modem. The store keeps old revisions as long as a snapshot of
/// them is being sent, so a transfer that does not move must end.
const SEND_CHUNK_TIMEOUT: Duration = Duration::from_secs(300);

/// Time limit for the peer to sync and check the file.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);

/// Time limit for the reason why the peer closed the connection.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits after a failed snapshot. Without them, a peer with a full disk would receive gigabytes again and again.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{0}")]
    Connection(#[from] ConnectionError),
    #[error("{0}")]
    Rejected(Rejection),
    #[error("cannot read the state: {0}")]
    State(String),
    #[error("the member did not receive {CHUNK_BYTES_MAX} bytes within {SEND_CHUNK_TIMEOUT:?}")]
    Slow,
    #[error("the member did not check the snapshot within {CHECK_TIMEOUT:?}")]
    NotChecked,
}

/// Sends snapshots to one peer. The task is aborted when the peer leaves the cluster or the transport stops.
pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        let Some(job) = peer.take_snapshot() else {
            peer.snapshot_queued.notified().await;
            continue;
        };
        let newer_snapshot = async {
            while !peer.has_snapshot() {
                peer.snapshot_queued.notified().await;
            }
        };
        let sent = tokio::select! {
            sent = send(&shared, &peer, &job) => sent,
            () = newer_snapshot => {
                job.replaced();
                continue;
            }
        };
        let subject = format!("snapshot to {:016x}", peer.member);
        match sent {
            Ok(bytes) => {
                backoff.reset();
                shared.log_dedup.clear(&subject);
                tracing::info!("sent a snapshot of {bytes} bytes to member {:016x}", peer.member);
                job.succeeded();
            }
            Err(error) => {
                let warning = format!("cannot send a snapshot to member {:016x}: {error}", peer.member);
                shared.log_dedup.warn(&subject, &warning);
                // Raft gets its report after the wait, because it then makes the next snapshot.
                sleep(backoff.next(random_fraction())).await;
                if peer.has_snapshot() { job.replaced() } else { drop(job) }
            }
        }
    }
}

/// Sends the snapshot and returns its size when the peer has accepted it.
async fn send(shared: &Shared, peer: &Peer, job: &SnapshotJob) -> Result<u64, TransferError> {
    let Connection { mut reader, mut writer } = connect(shared, peer, Purpose::Snapshot).await?.connection;
    let sent = tokio::select! {
        // A rejection explains why a write fails at the same moment.
        biased;
        answer = receive_answer(&mut reader) => Err(answer.err().unwrap_or(ConnectionError::Closed.into())),
        sent = send_frames(peer, &mut writer, &job.message, &job.state) => sent,
    };
    let bytes = match sent {
        Err(TransferError::Connection(error)) => {
            // The peer may have sent a rejection before it closed the connection.
            return Err(match timeout(REJECTION_TIMEOUT, receive_answer(&mut reader)).await {
                Ok(Err(TransferError::Rejected(rejection))) => TransferError::Rejected(rejection),
                _ => TransferError::Connection(error),
            });
        }
        sent => sent?,
    };
    tokio::select! {
        answer = receive_answer(&mut reader) => answer?,
        error = writer.send_keepalives() => return Err(error.into()),
        () = sleep(CHECK_TIMEOUT) => return Err(TransferError::NotChecked),
    }
    writer.close().await;
    Ok(bytes)
}

/// Sends all frames of a snapshot, and returns the size of the state.
pub(crate) async fn send_frames(
    peer: &Peer,
    writer: &mut FrameWriter,
    message: &Message,
    state: &SnapshotBody,
) -> Result<u64, TransferError> {
    let (chunks, result) = read_state(state.clone())?;
    let begin = Payload::Snapshot { message: message.clone(), state: state.clone() };
    payload::write(writer.out(), &begin).map_err(|error| TransferError::State(error.to_string()))?;
    send_chunks(peer, writer, chunks, result).await
}

/// The chunks of a state, and after the last one whether the state was read completely.
type StateReader = (mpsc::Receiver<Vec<u8>>, oneshot::Receiver<Result<(), String>>);

/// Reads the state in a thread of its own. A thread of the runtime would keep the process from ending.
fn read_state(state: SnapshotBody) -> Result<StateReader, TransferError> {
    let (sender, chunks) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let (done, result) = oneshot::channel();
    let read = move || {
        let mut writer = ChunkWriter::new(sender);
        let result = state(&mut writer).and_then(|()| writer.flush().map_err(|error| error.to_string()));
        // The receiver is gone if the connection has ended.
        let _ = done.send(result);
    };
    let thread = thread::Builder::new().name("snapshot-send".to_owned()).spawn(read);
    thread.map_err(|error| TransferError::State(format!("cannot start a thread: {error}")))?;
    Ok((chunks, result))
}

/// Sends all chunks and the end frame, and returns the number of bytes.
async fn send_chunks(
    peer: &Peer,
    writer: &mut FrameWriter,
    mut chunks: mpsc::Receiver<Vec<u8>>,
    result: oneshot::Receiver<Result<(), String>>,
) -> Result<u64, TransferError> {
    let mut checksum = BodyChecksum::default();
    while let Some(chunk) = next_chunk(writer, &mut chunks).await? {
        checksum.add(&chunk);
        frame::write_body(writer.out(), Kind::Chunk, &chunk);
        let bytes = timeout(SEND_CHUNK_TIMEOUT, writer.flush()).await.map_err(|_| TransferError::Slow)??;
        peer.update(|connections| connections.sent_bytes += bytes as u64);
    }
    // The thread sends no result if it panicked; the state is not complete then.
    let result = result.await.unwrap_or_else(|_| Err("the thread panicked".to_owned()));
    result.map_err(TransferError::State)?;
    frame::write_body(writer.out(), Kind::End, &checksum.to_bytes());
    writer.flush().await?;
    Ok(checksum.bytes())
}

/// Waits for the next chunk, and sends keepalives meanwhile.
async fn next_chunk(
    writer: &mut FrameWriter,
    chunks: &mut mpsc::Receiver<Vec<u8>>,
) -> Result<Option<Vec<u8>>, TransferError> {
    let mut keepalive = interval(writer.keepalive);
    keepalive.reset();
    let expiry = sleep(READ_CHUNK_TIMEOUT);
    tokio::pin!(expiry);
    loop {
        tokio::select! {
            biased;
            chunk = chunks.recv() => return Ok(chunk),
            () = &mut expiry => {
                return Err(TransferError::State(format!("no data within {READ_CHUNK_TIMEOUT:?}")));
            }
            _ = keepalive.tick() => writer.send_keepalive().await?,
        }
    }
}

/// Waits until the peer accepts or rejects the snapshot.
async fn receive_answer(reader: &mut FrameReader) -> Result<(), TransferError> {
    let frame = reader.frame(HELLO_BYTES_MAX).await?;
    match frame.kind {
        Kind::Accepted => Ok(()),
        Kind::Rejection => Err(TransferError::Rejected(Rejection::read(&frame.body))),
        _ => Err(ConnectionError::Closed.into()),
    }
}
