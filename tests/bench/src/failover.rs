//! Measures the time from the death of a leader to the next acknowledged write.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::BenchCluster;
use crate::load::Target;

/// The number of clients for each remaining member.
const CLIENTS: usize = 4;

/// The time limit of an attempt. It is short, so that a client notices the new leader early.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// The time limit for a new leader.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Kills the leader, measures the time, and starts the old leader again.
///
/// # Panics
/// If no write is acknowledged within the time limit.
pub async fn measure<S: BenchCluster>(cluster: &mut S, numbers: &Arc<AtomicU64>) -> Duration {
    let leader = cluster.leader();
    let survivors: Vec<usize> = (0..cluster.size()).filter(|number| *number != leader).collect();
    let clients = cluster.clients(&survivors, survivors.len(), crate::disk::RECORD_BYTES).await;
    // Write once before, so that the measurement has no connection setup.
    assert!(clients.write(0, numbers.fetch_add(1, Ordering::Relaxed)).await, "a write before the failure");
    cluster.kill(leader);
    let killed = Instant::now();
    let (found, mut acknowledged) = tokio::sync::mpsc::channel(1);
    let attempts: Vec<_> = (0..CLIENTS * survivors.len())
        .map(|client| {
            let (clients, numbers, found) = (Arc::clone(&clients), Arc::clone(numbers), found.clone());
            tokio::spawn(async move {
                // The clients start at different times.
                tokio::time::sleep(ATTEMPT_TIMEOUT / 16 * client as u32).await;
                loop {
                    let number = numbers.fetch_add(1, Ordering::Relaxed);
                    let attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, clients.write(client, number)).await;
                    if attempt == Ok(true) {
                        let _ = found.try_send(Instant::now());
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            })
        })
        .collect();
    let first = tokio::time::timeout(TIMEOUT, acknowledged.recv()).await.ok().flatten();
    attempts.iter().for_each(tokio::task::JoinHandle::abort);
    cluster.start(leader);
    first.expect("a write after the leader's death") - killed
}
