//! Measures the time from a write until all watchers have received it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::task::JoinHandle;

use crate::cluster::Clients;
use crate::load::percentile;

/// The prefix of all record names. [`DIGITS`] digits follow.
const NAME: &[u8] = b"set-";

const DIGITS: usize = 9;

/// The time between two writes, so that they do not influence each other.
const PACE: Duration = Duration::from_millis(10);

/// The time limit for the last event.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The results of a round.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchLatency {
    /// The median over all writes and watchers.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
    /// The number of missing events.
    pub missed: usize,
}

/// Writes `writes` records, one at a time, while watchers receive them.
///
/// # Panics
/// If no watch can be started.
pub async fn round<C: Clients>(clients: &Arc<C>, watchers: usize, first: u64, writes: u64) -> WatchLatency {
    let mark = clients.mark(first).await.expect("a write to watch from");
    let last = first + writes;
    let mut listening = Vec::new();
    for watcher in 0..watchers {
        let answer = clients.watch(watcher, mark).await.expect("a watch");
        listening.push(tokio::spawn(listen(answer, last)));
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let mut sent = BTreeMap::new();
    for number in first + 1..=last {
        sent.insert(number, Instant::now());
        assert!(clients.write(0, number).await, "write {number}");
        tokio::time::sleep(PACE).await;
    }
    collect(listening, &sent).await
}

async fn collect(
    listening: Vec<JoinHandle<Vec<(u64, Instant)>>>,
    sent: &BTreeMap<u64, Instant>,
) -> WatchLatency {
    let mut missed = listening.len() * sent.len();
    let mut latencies = Vec::new();
    for watcher in listening {
        for (number, received) in watcher.await.unwrap_or_default() {
            if let Some(sent) = sent.get(&number) {
                missed = missed.saturating_sub(1);
                latencies.push(received - *sent);
            }
        }
    }
    latencies.sort_unstable();
    WatchLatency { p50: percentile(&latencies, 50), p99: percentile(&latencies, 99), missed }
}

/// The time at which each record was received, until the last one or the time limit.
async fn listen(answer: Response<Incoming>, last: u64) -> Vec<(u64, Instant)> {
    let (mut body, mut received, mut rest) = (answer.into_body(), Vec::new(), Vec::new());
    while let Ok(Some(Ok(frame))) = tokio::time::timeout(TIMEOUT, body.frame()).await {
        let now = Instant::now();
        rest.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
        for number in numbers(&mut rest) {
            if received.last().is_none_or(|(before, _)| *before < number) {
                received.push((number, now));
            }
            if number == last {
                return received;
            }
        }
    }
    received
}

/// Returns the numbers of all records in the bytes. Keeps the end, which may have an incomplete name.
fn numbers(bytes: &mut Vec<u8>) -> Vec<u64> {
    let whole = NAME.len() + DIGITS;
    let found = bytes.windows(whole).filter_map(|window| {
        let digits = std::str::from_utf8(window.strip_prefix(NAME)?).ok()?;
        digits.parse().ok()
    });
    let found = found.collect();
    let keep = bytes.len().min(whole - 1);
    bytes.drain(..bytes.len() - keep);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_split_between_two_frames_is_found_once() {
        let mut bytes = b"\"name\":\"set-000000007\",\"set-x\",\"set-0000".to_vec();
        assert_eq!(numbers(&mut bytes), [7]);
        bytes.extend(b"00012\"}");
        assert_eq!(numbers(&mut bytes), [12]);
        bytes.extend(b"\n");
        assert_eq!(numbers(&mut bytes), [0; 0]);
    }
}
