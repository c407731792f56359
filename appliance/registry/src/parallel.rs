//! Runs a calculation for a client: on other threads, for a limited time, and only as long as the client waits.
//! [`off_runtime`] is for long work that borrows its input.

use std::any::Any;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use appliance_resources::{Message, Status};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, block_in_place};

/// Time limit for one calculation: PolicyTests, an impact, a trace, or the cost of a change.
const CALCULATION_TIME_MAX: Duration = Duration::from_secs(30);

const THREADS_MAX: usize = 4;

/// Fewer items are not worth a thread.
const ITEMS_PER_THREAD_MIN: usize = 100;

/// The number of cores. It is kept, because `available_parallelism` reads several files.
static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));

/// A function that a long calculation calls regularly. It returns false once nobody waits for the result. The calculation should then stop,
/// and may return any result.
pub type MayContinue<'a> = &'a (dyn Fn() -> bool + Sync);

/// Runs `work` on another thread, until the time limit or until the future is dropped.
pub async fn calculate<T: Send + 'static>(
    work: impl FnOnce(MayContinue<'_>) -> T + Send + 'static,
) -> Result<T, Status> {
    let too_slow = |_| {
        let message = Message::from(format!(
            "the calculation needs more than the limit of {} s; ",
            CALCULATION_TIME_MAX.as_secs()
        ))
        .then("make the change or the PolicyTests smaller, skip the tests, ")
        .then("or run them on files, with ")
        .mention("test -f");
        Status::bad_request(message)
    };
    tokio::time::timeout(CALCULATION_TIME_MAX, while_wanted(work))
        .await
        .map_err(too_slow)?
        .map_err(Status::internal)
}

/// Runs `work` on another thread, until the future is dropped.
pub(crate) async fn while_wanted<T: Send + 'static>(
    work: impl FnOnce(MayContinue<'_>) -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = run_boxed(Box::new(|may_continue| Box::new(work(may_continue)))).await?;

    Ok(*result.downcast().expect("the result has the type that `work` returns"))
}

/// All calculations have this one type, because tokio's code for a task is compiled again for each type.
type BoxedWork = Box<dyn FnOnce(MayContinue<'_>) -> Box<dyn Any + Send> + Send>;

async fn run_boxed(work: BoxedWork) -> Result<Box<dyn Any + Send>, JoinError> {
    let waiting = Waiting(Arc::new(AtomicBool::new(true)));
    let is_wanted = Arc::clone(&waiting.0);
    tokio::task::spawn_blocking(move || work(&|| is_wanted.load(Ordering::Relaxed))).await
}

/// Clears the flag when it is dropped. A `CancellationToken` would take a lock for each of millions of checks.
struct Waiting(Arc<AtomicBool>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Runs `work`, which may take seconds, on this thread without holding up other tasks: they move to another thread first. A runtime with
/// one thread, which only tests have, cannot move them.
pub fn off_runtime<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => block_in_place(work),
        _ => work(),
    }
}

/// Divides `0..items` into consecutive ranges, calls `work` for each range on a thread of its own, and returns the results in their order.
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

        // This thread takes the first part, and any part for which no thread could be started.
        [run(0)].into_iter().chain(others).collect()
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// A calculation that ends only if it must. The receivers get its start and its end.
    fn endless() -> (tokio::task::JoinHandle<Result<(), Status>>, [oneshot::Receiver<()>; 2]) {
        let ((start, started), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let client = tokio::spawn(calculate(|may_continue| {
            start.send(()).unwrap();
            while may_continue() {
                thread::yield_now();
            }
            end.send(()).unwrap();
        }));
        (client, [started, ended])
    }

    #[tokio::test]
    async fn calculation_ends_when_its_client_is_gone() {
        let (client, [started, ended]) = endless();
        started.await.unwrap();
        client.abort();
        assert_eq!(ended.await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn calculation_ends_at_the_time_limit() {
        let (client, [started, ended]) = endless();
        started.await.unwrap();
        tokio::time::advance(CALCULATION_TIME_MAX).await;
        assert!(client.await.unwrap().unwrap_err().message.contains("more than the limit of 30 s"));
        assert_eq!(ended.await, Ok(()));
    }

    #[test]
    fn each_item_is_in_one_part() {
        for items in [0, 1, 199, 200, 1_003] {
            assert!(in_parts(items, |part| part).into_iter().flatten().eq(0..items), "{items}");
        }
    }
}
