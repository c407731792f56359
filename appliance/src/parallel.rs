//! Divides a calculation among the cores, because a client waits for it.

use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::LazyLock;
use std::thread;

const THREADS_MAX: usize = 4;

/// Fewer items are not worth a thread.
const ITEMS_PER_THREAD_MIN: usize = 100;

/// The number of cores. It is kept, because `available_parallelism` reads several files.
static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));

/// Calls `work` for consecutive parts of `0..items`, and returns the results in their order.
pub(crate) fn in_parts<T: Send>(items: usize, work: impl Fn(Range<usize>) -> T + Sync) -> Vec<T> {
    let parts = (items / ITEMS_PER_THREAD_MIN).clamp(1, CORES.min(THREADS_MAX));
    let run = &|part: usize| work(items * part / parts..items * (part + 1) / parts);
    thread::scope(|scope| {
        let start = |part| (part, thread::Builder::new().spawn_scoped(scope, move || run(part)));
        let others: Vec<_> = (1..parts).map(start).collect();
        let others = others.into_iter().map(|(part, started)| match started {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_no_thread) => run(part),
        });
        [run(0)].into_iter().chain(others).collect()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_item_is_in_one_part() {
        for items in [0, 1, 199, 200, 1_003] {
            assert!(super::in_parts(items, |part| part).into_iter().flatten().eq(0..items), "{items}");
        }
    }
}
