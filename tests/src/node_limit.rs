//! Limits how many nodes the tests of one program have at the same time, so that no node starves on a small machine.
//!
//! A test waits only before its first node. Later nodes always start, because two tests could otherwise wait for each other.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use crate::node_timing;

/// A node mostly waits for timers and packets, so several can share a core.
const NODES_PER_CORE: usize = 5;

/// Names a file that gets the waiting time of each test. `tests/schedule` subtracts it from the duration of the test.
const WAIT_LOG: &str = "NODE_WAIT_LOG";

static LIMIT: LazyLock<NodeLimit> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    NodeLimit::new(cores * NODES_PER_CORE)
});

/// Room for some nodes of the calling test. It is released on drop.
pub struct Reservation {
    limit: &'static NodeLimit,
    test: ThreadId,
    nodes: usize,
}

impl Reservation {
    /// Waits until there is room for this number of nodes, unless the calling test has a reservation already. A benchmark never waits.
    #[must_use]
    pub fn wait_for(nodes: usize) -> Reservation {
        let nodes = if node_timing::is_as_in_production() { 0 } else { nodes };

        let start = Instant::now();
        let reservation = LIMIT.reserve(nodes);

        log_wait(start.elapsed());
        reservation
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *self.limit.nodes_by_test().entry(self.test).or_default() -= self.nodes;
        self.limit.released.notify_all();
    }
}

struct NodeLimit {
    nodes_max: usize,
    /// Each test has a thread of its own.
    nodes_by_test: Mutex<HashMap<ThreadId, usize>>,
    released: Condvar,
    /// The first waiting test holds this lock. Without it, small tests would keep overtaking a large cluster.
    queue: Mutex<()>,
}

impl NodeLimit {
    fn new(nodes_max: usize) -> NodeLimit {
        NodeLimit {
            nodes_max,
            nodes_by_test: Mutex::default(),
            released: Condvar::new(),
            queue: Mutex::new(()),
        }
    }

    fn reserve(&'static self, nodes: usize) -> Reservation {
        let test = thread::current().id();
        // A thread without a name was started by a test that is running already.
        let is_running = thread::current().name().is_none()
            || self.nodes_by_test().get(&test).is_some_and(|reserved| *reserved > 0);

        let mut nodes_by_test = if is_running { self.nodes_by_test() } else { self.wait_for_room(nodes) };
        *nodes_by_test.entry(test).or_default() += nodes;

        Reservation { limit: self, test, nodes }
    }

    /// A test with more nodes than the limit runs alone.
    fn wait_for_room(&self, nodes: usize) -> MutexGuard<'_, HashMap<ThreadId, usize>> {
        let _first_in_queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |nodes_by_test: &mut HashMap<ThreadId, usize>| {
            let reserved: usize = nodes_by_test.values().sum();
            reserved > 0 && reserved + nodes > self.nodes_max
        };

        self.released.wait_while(self.nodes_by_test(), is_full).unwrap_or_else(PoisonError::into_inner)
    }

    fn nodes_by_test(&self) -> MutexGuard<'_, HashMap<ThreadId, usize>> {
        self.nodes_by_test.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn log_wait(waited: Duration) {
    let Some(path) = std::env::var_os(WAIT_LOG) else { return };
    let line = format!("{} {:.3}\n", thread::current().name().unwrap_or("-"), waited.as_secs_f64());

    let mut log = File::options().create(true).append(true).open(path).expect("open the log of waits");
    log.write_all(line.as_bytes()).expect("write the log of waits");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventually::eventually_true;

    fn limit(nodes_max: usize) -> &'static NodeLimit {
        Box::leak(Box::new(NodeLimit::new(nodes_max)))
    }

    #[test]
    fn second_test_waits_until_the_first_has_released_its_nodes() {
        let limit = limit(4);
        let first = limit.reserve(3);

        let second = thread::Builder::new().name("second".to_owned()).spawn(|| limit.reserve(2)).unwrap();
        eventually_true("the second test to queue", || limit.queue.try_lock().is_err());
        assert_eq!(limit.nodes_by_test().values().sum::<usize>(), 3);

        drop(first);
        let _second = second.join().unwrap();
        assert_eq!(limit.nodes_by_test().values().sum::<usize>(), 2);
    }

    #[test]
    fn running_test_and_its_threads_can_exceed_the_limit() {
        let limit = limit(4);

        let _alone = limit.reserve(7);
        let _later = limit.reserve(1);
        let _of_thread = thread::spawn(|| limit.reserve(1)).join().unwrap();

        assert_eq!(limit.nodes_by_test().values().sum::<usize>(), 9);
    }
}
