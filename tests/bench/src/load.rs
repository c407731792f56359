//! Closed-loop load: each client sends its next request when the last one is answered.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The results of a round.
#[derive(Clone, Debug)]
pub struct Round {
    /// Answered requests per second.
    pub rate: f64,
    /// The median latency.
    pub p50: Duration,
    /// The 99th percentile of the latency.
    pub p99: Duration,
    /// The number of failed requests.
    pub failed: u64,
}

/// The requests of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Durably write new records.
    Write,
    /// Read one of the first [`READ`] records. The read is linearizable.
    Read,
}

/// The number of records that are read. They must exist.
pub const READ: u64 = 256;

/// A store that can write and read records.
pub trait Target: Send + Sync + 'static {
    /// Durably writes a record. Returns whether the write was acknowledged.
    fn write(&self, client: usize, number: u64) -> impl Future<Output = bool> + Send;

    /// Reads a record. Returns whether it was found.
    fn read(&self, client: usize, number: u64) -> impl Future<Output = bool> + Send;
}

/// Runs `clients` for `time`. `numbers` continues between rounds, so that no record is written twice.
///
/// # Panics
/// If a client panics.
pub async fn run<T: Target>(
    target: Arc<T>,
    work: Work,
    clients: usize,
    time: Duration,
    numbers: Arc<AtomicU64>,
) -> Round {
    let started = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            tokio::spawn(one_client(Arc::clone(&target), work, client, started + time, Arc::clone(&numbers)))
        })
        .collect();
    let (mut latencies, mut failed) = (Vec::new(), 0);
    for task in tasks {
        let (of_one, failures) = task.await.expect("a client");
        latencies.extend(of_one);
        failed += failures;
    }
    let elapsed = started.elapsed();
    latencies.sort_unstable();
    Round {
        rate: latencies.len() as f64 / elapsed.as_secs_f64(),
        p50: percentile(&latencies, 50),
        p99: percentile(&latencies, 99),
        failed,
    }
}

async fn one_client<T: Target>(
    target: Arc<T>,
    work: Work,
    client: usize,
    until: Instant,
    numbers: Arc<AtomicU64>,
) -> (Vec<Duration>, u64) {
    let (mut latencies, mut failed) = (Vec::new(), 0);
    while Instant::now() < until {
        let number = numbers.fetch_add(1, Ordering::Relaxed);
        let asked = Instant::now();
        let answered = match work {
            Work::Write => target.write(client, number).await,
            Work::Read => target.read(client, number % READ).await,
        };
        if answered {
            latencies.push(asked.elapsed());
        } else {
            failed += 1;
        }
    }
    (latencies, failed)
}

/// The round with the median rate.
///
/// # Panics
/// If there is no round.
#[must_use]
pub fn median(mut rounds: Vec<Round>) -> Round {
    rounds.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    rounds.swap_remove(rounds.len() / 2)
}

/// A percentile of sorted latencies.
#[must_use]
pub fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let index = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(index).copied().unwrap_or_default()
}
