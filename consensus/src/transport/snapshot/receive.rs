//! Receives a snapshot into a file, and passes the file to raft when it is complete, synced and checked.
//!
//! A thread writes the file, so a slow disk delays only the sender. The file has the extension `part` until it is
//! checked. After an error it is removed, and the sender gets the reason.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use raft::eraftpb::Message;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};

use super::chunks::{BodyChecksum, CHUNK_BYTES_MAX, CHUNKS_QUEUED_MAX};
use crate::{
    driver::handle::Raft,
    message::{Incoming, IncomingPayload},
    transport::{
        connection::{Connection, ConnectionError, FrameReader},
        shared::Shared,
        wire::{
            frame::{self, FRAME_BYTES_MAX, Frame, Kind},
            payload::{self, Endpoints, PayloadError},
            rejection::Rejection,
        },
    },
};

/// The largest snapshot that is accepted. This protects the disk, and is far more than the size of any store.
const SNAPSHOT_BYTES_MAX: u64 = 64 * 1_024 * 1_024 * 1_024;

/// How long raft's queue may be full before the snapshot is rejected.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const STEP_RETRY: Duration = Duration::from_millis(20);

/// The extension of a file while it is written.
const PART: &str = "part";
/// The extension of a file after it was checked.
const COMPLETE: &str = "snapshot";

/// The next number in a file name, so that no two files have the same name.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// Why a snapshot was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error("{0}")]
    File(String),
    #[error("raft's queue was full for {STEP_TIMEOUT:?}")]
    QueueFull,
}

/// Removes snapshots that an earlier process received and did not restore.
pub(crate) fn remove_old_files(incoming_dir: &Path) {
    let Ok(entries) = fs::read_dir(incoming_dir) else {
        return; // The first snapshot creates it.
    };
    for path in entries.flatten().map(|entry| entry.path()) {
        let is_snapshot =
            path.extension().is_some_and(|extension| extension == PART || extension == COMPLETE);
        if is_snapshot && let Err(error) = fs::remove_file(&path) {
            tracing::warn!("{}: cannot remove an old snapshot: {error}", path.display());
        }
    }
}

/// Receives the one snapshot of a connection.
pub(crate) async fn receive(shared: &Shared, from: u64, connection: &mut Connection) {
    let subject = format!("snapshot from {from:016x}");
    let received = tokio::select! {
        received = receive_snapshot(shared, from, &mut connection.reader) => received,
        error = connection.writer.send_keepalives() => Err(error.into()),
    };
    match received {
        Ok(bytes) => {
            shared.log_dedup.clear(&subject);
            tracing::info!("received a snapshot of {bytes} bytes from member {from:016x}");
            frame::write_body(connection.writer.out(), Kind::Accepted, &[]);
            connection.finish().await;
        }
        Err(error) => {
            let reason = error.to_string();
            let warning = format!("cannot accept the snapshot from member {from:016x}: {reason}");
            shared.log_dedup.warn(&subject, &warning);
            connection.reject(&Rejection::snapshot(reason)).await;
        }
    }
}

/// Receives a snapshot and passes it to raft. Returns its size in bytes.
async fn receive_snapshot(shared: &Shared, from: u64, reader: &mut FrameReader) -> Result<u64, ReceiveError> {
    let begin = reader.frame(FRAME_BYTES_MAX).await?;
    let endpoints = Endpoints { from, to: shared.options.member, follows: false };
    let message = payload::read_snapshot(&begin, endpoints).map_err(ConnectionError::Payload)?;
    let (file, bytes) = receive_file(shared, from, &message, reader).await?;
    pass_to_raft(&shared.raft, from, message, file).await?;
    Ok(bytes)
}

/// Receives the state of a snapshot. Returns the path of the checked file, and its size.
pub(crate) async fn receive_file(
    shared: &Shared,
    from: u64,
    message: &Message,
    reader: &mut FrameReader,
) -> Result<(PathBuf, u64), ReceiveError> {
    let (frames, queue) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let file = PartFile::new(&shared.options.incoming_dir, from, message);
    let index = message.get_snapshot().get_metadata().index;
    let mut written = spawn_writer(file, queue, shared.raft.check_snapshot, index)?;
    let bytes = tokio::select! {
        biased;
        // The thread ends before the last frame only if it has failed.
        result = &mut written => {
            return Err(thread_result(result).err().unwrap_or(ConnectionError::Closed.into()));
        }
        bytes = forward(reader, frames) => bytes?,
    };
    Ok((thread_result(written.await)?, bytes))
}

fn thread_result(
    result: Result<Result<PathBuf, String>, oneshot::error::RecvError>,
) -> Result<PathBuf, ReceiveError> {
    let result = result.unwrap_or_else(|_| Err("the thread that writes it panicked".to_owned()));
    result.map_err(ReceiveError::File)
}

/// Passes the frames to the thread, up to the end frame, and returns the number of bytes in the chunks.
async fn forward(reader: &mut FrameReader, frames: mpsc::Sender<Frame>) -> Result<u64, ReceiveError> {
    let mut bytes = 0;
    loop {
        let frame = reader.frame(FRAME_BYTES_MAX).await?;
        let is_end = match frame.kind {
            Kind::Chunk if frame.body.len() <= CHUNK_BYTES_MAX => false,
            Kind::End => true,
            kind => return Err(ConnectionError::Payload(PayloadError::UnexpectedFrame(kind)).into()),
        };
        bytes += if is_end { 0 } else { frame.body.len() as u64 };
        // Sending fails when the thread has failed. The caller then reads its error.
        if frames.send(frame).await.is_err() || is_end {
            return Ok(bytes);
        }
    }
}

/// Passes the checked file to raft, which restores and removes it. Retries while raft's queue is full.
async fn pass_to_raft(raft: &Raft, from: u64, message: Message, file: PathBuf) -> Result<(), ReceiveError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let payload = IncomingPayload::Snapshot { message: message.clone(), state: file.clone() };
        if raft.step(Incoming { from, payload }).is_ok() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let _ = fs::remove_file(&file);
            return Err(ReceiveError::QueueFull);
        }
        sleep(STEP_RETRY).await;
    }
}

/// Writes and checks the file in a thread. `check` returns the last entry in the file, which must be `index`. The result is the path of the
/// complete file.
fn spawn_writer(
    part: PartFile,
    frames: mpsc::Receiver<Frame>,
    check: fn(&Path) -> Result<u64, String>,
    index: u64,
) -> Result<oneshot::Receiver<Result<PathBuf, String>>, ReceiveError> {
    let (done, written) = oneshot::channel();
    let write = move || {
        // Raft cannot refuse a snapshot once it has accepted the message, so the whole file is checked before.
        let checked = part.write(frames).and_then(|()| match check(&part.path)? {
            found if found == index => Ok(()),
            found => Err(format!("it contains the state of entry {found}, not {index}")),
        });
        let completed = checked.and_then(|()| part.complete());

        // `send` returns its value if the connection has ended during the check. Nobody else would remove the file then.
        if let Err(Ok(file)) = done.send(completed) {
            let _ = fs::remove_file(file);
        }
    };
    let thread = thread::Builder::new().name("snapshot-receive".to_owned()).spawn(write);
    thread.map_err(|error| ReceiveError::File(format!("cannot start a thread: {error}")))?;
    Ok(written)
}

/// A file that is being written. It is removed when this is dropped, unless it was completed.
struct PartFile {
    path: PathBuf,
    is_complete: bool,
}

impl PartFile {
    fn new(incoming_dir: &Path, from: u64, message: &Message) -> PartFile {
        let metadata = message.get_snapshot().get_metadata();
        let number = NEXT_FILE.fetch_add(1, Ordering::Relaxed);
        let name = format!("{from:016x}-{}-{}-{number}.{PART}", metadata.term, metadata.index);
        PartFile { path: incoming_dir.join(name), is_complete: false }
    }

    /// Writes all chunks, and compares them with the checksum in the end frame.
    fn write(&self, mut frames: mpsc::Receiver<Frame>) -> Result<(), String> {
        let failed = |what: &str, error| format!("cannot {what} {}: {error}", self.path.display());
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder).map_err(|error| failed("create the directory of", error))?;
        }

        let mut file = File::create_new(&self.path).map_err(|error| failed("create", error))?;
        let mut checksum = BodyChecksum::default();
        loop {
            let frame =
                frames.blocking_recv().ok_or("the connection ended before the snapshot was complete")?;
            if frame.kind == Kind::End {
                if frame.body[..] != checksum.to_bytes() {
                    return Err("its checksum is wrong".to_owned());
                }
                return file.sync_all().map_err(|error| failed("sync", error));
            }
            checksum.add(&frame.body);
            if checksum.bytes() > SNAPSHOT_BYTES_MAX {
                return Err(format!("it is larger than {SNAPSHOT_BYTES_MAX} bytes"));
            }
            file.write_all(&frame.body).map_err(|error| failed("write", error))?;
        }
    }

    /// Renames the file durably, and returns its new path.
    fn complete(mut self) -> Result<PathBuf, String> {
        let complete = self.path.with_extension(COMPLETE);
        fs::rename(&self.path, &complete)
            .map_err(|error| format!("cannot rename {}: {error}", self.path.display()))?;
        self.is_complete = true;
        let synced = complete.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all());
        if let Err(error) = synced {
            let _ = fs::remove_file(&complete);
            return Err(format!("cannot sync the directory of {}: {error}", complete.display()));
        }
        Ok(complete)
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if !self.is_complete {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}
