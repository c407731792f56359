//! Sends the commands of `block --queue` to this node in their order, and retries each until the cluster has accepted or refused it.
//!
//! A program such as fail2ban uses that flag so that it does not wait for the cluster: `ctl` only appends the command to a file, which this
//! task reads.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use appliance_cli::ban_queue::{Entry, Queue, SendError, send};
use appliance_resources::command::CommandSpec;
use appliance_resources::expiry::Time;
use serde_json::json;
use time::OffsetDateTime;
use tokio::time::sleep;
use tracing::warn;

/// The time between two looks at the queue, and between two attempts. fail2ban reads its logs at the same rate.
const INTERVAL: Duration = Duration::from_secs(1);

/// Sends the commands of `block --queue` and `unblock --queue` to the node at `socket`. Runs until it is aborted.
pub(super) async fn run(socket: PathBuf) {
    let path = Queue::path(&socket);
    let mut has_warned = false;
    loop {
        sleep(INTERVAL).await;
        if !path.metadata().is_ok_and(|file| file.len() > 0) {
            continue;
        }
        match send_all(&socket, &path).await {
            Ok(()) => has_warned = false,
            Err(error) if has_warned || error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                warn!("cannot read the queued bans in {}: {error}", path.display());
                has_warned = true;
            }
        }
    }
}

async fn send_all(socket: &Path, path: &Path) -> io::Result<()> {
    let mut queue = Queue::open(path)?;
    while let Some(entry) = queue.first()? {
        send_with_retries(socket, &entry).await;
        queue.remove_first()?;
    }
    Ok(())
}

/// Both commands are idempotent, so an unknown outcome can be retried too.
async fn send_with_retries(socket: &Path, entry: &Entry) {
    let mut has_warned = false;
    while !has_ended(&entry.spec) {
        match send(socket, entry).await {
            Ok(()) => return,
            Err(SendError::Refused(error)) => {
                warn!("the queued command {} is refused: {error}", json!(entry.spec));
                return;
            }
            Err(SendError::Temporary(error)) => {
                if !has_warned {
                    warn!("the queued bans wait: {error}");
                    has_warned = true;
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Whether the time of a block has passed while it was queued.
fn has_ended(spec: &CommandSpec) -> bool {
    let Some(seconds) = spec.block.as_ref().and_then(|block| block.for_seconds) else { return false };
    let Some(Ok(queued)) = spec.now.as_deref().map(str::parse::<Time>) else { return false };
    queued.0.saturating_add(seconds) <= Time::from(OffsetDateTime::now_utc()).0
}
