//! `GET /cluster/snapshot`: streams the whole state, which `ctl snapshot save` writes to a file.
//!
//! A blocking thread reads the store, and only a few chunks are in memory. The last bytes are the hash of all others,
//! so a client detects an incomplete stream.

use std::io::{self, Write};
use std::time::Duration;

use appliance_protocol::header::{CLUSTER_HEADER, REVISION_HEADER};
use appliance_registry::error::ApiError;
use appliance_registry::options::Freshness;
use appliance_resources::Status;
use appliance_storage::Snapshot;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response::body::ApiBody;

/// Upper limit for concurrent downloads. Each uses a thread, and its revisions cannot be compacted.
static DOWNLOADS: Semaphore = Semaphore::const_new(2);

const CHUNK_BYTES: usize = 64 * 1024;

/// Chunks between the thread that reads the store and the connection.
const CHUNKS_MAX: usize = 4;

/// A client that reads nothing for this time is disconnected, so that its snapshot is released.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_SECONDS: u32 = 5;

/// Sends the latest state. With `resourceVersion=0`, sends the state of this member, which needs no quorum.
pub(crate) async fn get(api: &Api, call: &Call<'_>) -> Answer {
    let local = form_urlencoded::parse(call.query.as_bytes())
        .any(|(name, value)| name == "resourceVersion" && value == "0");
    let permit = DOWNLOADS.try_acquire().map_err(|_| {
        Status::unavailable("two clients already download a snapshot from this node", RETRY_SECONDS)
    })?;
    api.registry.wait_until_fresh(if local { Freshness::Any } else { Freshness::Latest }).await?;
    audit(api, call, local).await?;

    let reader = api.registry.reader().clone();
    let snapshot = tokio::task::spawn_blocking(move || reader.snapshot()).await;
    let snapshot = snapshot.map_err(Status::internal)?.map_err(ApiError::from)?;
    let revision = snapshot.history_hash().revision.0;

    let mut response = http::Response::new(stream(snapshot, permit));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(REVISION_HEADER, HeaderValue::from(revision));
    if let Ok(cluster) = HeaderValue::try_from(&api.cluster().cluster_id) {
        headers.insert(CLUSTER_HEADER, cluster);
    }
    Ok(response)
}

/// Writes the audit entry before the download begins. With `local`, the entry is written in the background, because that download must not
/// wait for a quorum.
async fn audit(api: &Api, call: &Call<'_>, local: bool) -> Result<(), ApiError> {
    let (records, author) = (api.cluster().records.clone(), call.author()?);
    let action = format!("downloaded a snapshot from {}", api.options.node_name);
    if local {
        tokio::spawn(async move { records.audit(&author, &action).await });
    } else {
        records.audit(&author, &action).await;
    }
    Ok(())
}

fn stream(snapshot: Snapshot, permit: SemaphorePermit<'static>) -> ApiBody {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || {
        let mut out = ChunkWriter { buffer: Vec::with_capacity(CHUNK_BYTES), sender, runtime };
        let written = snapshot.write_to(&mut out).map_err(|error| error.to_string());
        if let Err(error) = written.and_then(|()| out.flush().map_err(|error| error.to_string())) {
            tracing::warn!("the download of a snapshot was interrupted: {error}");
        }
        drop(permit);
    });
    ApiBody::Stream(Box::pin(futures_util::stream::unfold(chunks, |mut chunks| async move {
        let chunk = chunks.recv().await?;
        Some((chunk, chunks))
    })))
}

/// Cuts the stream into chunks and sends them.
struct ChunkWriter {
    buffer: Vec<u8>,
    sender: mpsc::Sender<Bytes>,
    runtime: Handle,
}

impl ChunkWriter {
    fn send(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES)));
        let sent = async { tokio::time::timeout(READ_TIMEOUT, self.sender.send(chunk)).await };
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the client closed the connection")),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read any more")),
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= CHUNK_BYTES {
            self.send()?;
        }
        let room = (CHUNK_BYTES - self.buffer.len()).min(bytes.len());
        self.buffer.extend_from_slice(&bytes[..room]);
        Ok(room)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send()
    }
}

#[cfg(test)]
mod tests {
    use appliance_cluster::access::role::Role;
    use sha2::{Digest, Sha256};

    use crate::harness::{Harness, endpoint};

    #[tokio::test]
    async fn snapshot_is_complete_and_has_its_revision() {
        let api = Harness::start().await;
        for name in ["a", "b"] {
            api.post("hostendpoints", endpoint(name)).await;
        }
        for path in ["/cluster/snapshot", "/cluster/snapshot?resourceVersion=0"] {
            let before: u64 = api.get("hostendpoints").await.version().parse().unwrap();
            let reply = api.get(path).await;
            assert_eq!(reply.code, 200);
            // The record of the download may be in it.
            let revision: u64 = reply.headers["appliance-revision"].to_str().unwrap().parse().unwrap();
            assert!((before..=before + 1).contains(&revision), "{revision} after {before}");
            let (content, hash) = reply.body.split_at(reply.body.len() - 32);
            assert_eq!(Sha256::digest(content).as_slice(), hash);
        }
    }

    #[tokio::test]
    async fn only_administrators_get_a_snapshot() {
        let api = Harness::start().await;
        for role in [Role::Viewer, Role::Operator, Role::Node("n1".into())] {
            assert_eq!(api.as_role("x", role).get("/cluster/snapshot").await.code, 403);
        }
    }
}
