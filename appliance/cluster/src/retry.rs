//! Repeats an operation that failed for a reason that may pass.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How long, and how often, an operation is repeated.
pub struct Retry {
    /// No attempt starts after this time.
    pub timeout: Duration,
    /// Between two attempts.
    pub pause: Duration,
}

impl Retry {
    /// Runs `attempt` until it succeeds, until its error is not temporary, or until the timeout. Returns the last
    /// result. `is_temporary` is called only if there is time for another attempt, so it may log that the
    /// operation is repeated.
    pub async fn run<T, E, F>(
        &self,
        is_temporary: impl Fn(&E) -> bool,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let deadline = Instant::now() + self.timeout;
        loop {
            match attempt().await {
                Err(error) if Instant::now() < deadline && is_temporary(&error) => sleep(self.pause).await,
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(errors: &[&'static str], timeout: Duration) -> (Result<(), &'static str>, usize) {
        let mut attempts = 0;
        let retry = Retry { timeout, pause: Duration::ZERO };
        let result = retry.run(
            |error| *error == "busy",
            || {
                attempts += 1;
                std::future::ready(errors.get(attempts - 1).map_or(Ok(()), |error| Err(*error)))
            },
        );
        (result.await, attempts)
    }

    #[tokio::test]
    async fn only_temporary_errors_are_retried_and_only_until_the_timeout() {
        let hour = Duration::from_secs(3_600);
        assert_eq!(run(&["busy", "busy"], hour).await, (Ok(()), 3));
        assert_eq!(run(&["busy", "wrong", "busy"], hour).await, (Err("wrong"), 2));
        assert_eq!(run(&["busy", "busy"], Duration::ZERO).await, (Err("busy"), 1));
    }
}
