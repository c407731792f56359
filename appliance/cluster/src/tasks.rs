//! Runs the background tasks of a node, and reports the first one that fails.
//!
//! A node that has lost a task would look healthy, but would, for example, no longer compact its store or end trials. So the node stops
//! when a task fails, and its service manager starts it again.

use std::collections::HashMap;

use futures_util::future::BoxFuture;
use tokio::task::{Id, JoinError, JoinSet};

use crate::faults;

/// Named tasks. Dropping the value aborts them.
#[derive(Default)]
pub struct Tasks {
    running: JoinSet<Lifetime>,
    names: HashMap<Id, &'static str>,
}

/// Whether a task may return. A panic is a failure of every task.
#[derive(Clone, Copy)]
pub enum Lifetime {
    /// The task runs as long as the node.
    Endless,
    /// The task returns when it has nothing more to do.
    Finite,
}

#[derive(Debug, thiserror::Error)]
pub enum TaskFailure {
    #[error("the task \"{name}\" has ended unexpectedly")]
    Returned { name: &'static str },
    #[error("the task \"{name}\" has failed: {error}")]
    Panicked { name: &'static str, error: JoinError },
}

impl Tasks {
    /// Starts a task that must run as long as the node.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_with(name, Lifetime::Endless, task);
    }

    pub fn spawn_with(
        &mut self,
        name: &'static str,
        lifetime: Lifetime,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(name, lifetime, Box::pin(task));
    }

    /// All tasks have one type here, because tokio's code for a task is compiled again for each type.
    fn spawn_boxed(&mut self, name: &'static str, lifetime: Lifetime, task: BoxFuture<'static, ()>) {
        let handle = self.running.spawn(async move {
            if !faults::ends_task(name) {
                task.await;
            }
            lifetime
        });
        self.names.insert(handle.id(), name);
    }

    /// Waits for the next failure. No failure is lost if the call is cancelled.
    pub async fn failed(&mut self) -> TaskFailure {
        while let Some(result) = self.running.join_next_with_id().await {
            match result {
                Ok((_, Lifetime::Finite)) => {}
                Ok((id, Lifetime::Endless)) => return TaskFailure::Returned { name: self.names[&id] },
                Err(error) => return TaskFailure::Panicked { name: self.names[&error.id()], error },
            }
        }
        std::future::pending().await
    }

    /// Waits for tasks that the caller has told to stop.
    pub async fn join(mut self) {
        while self.running.join_next().await.is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_finite_task_may_return() {
        let mut tasks = Tasks::default();
        tasks.spawn_with("setup", Lifetime::Finite, async {});
        assert!(tokio::time::timeout(Duration::from_secs(60), tasks.failed()).await.is_err());
        tasks.spawn("expiry", async {});
        assert!(matches!(tasks.failed().await, TaskFailure::Returned { name: "expiry" }));
    }

    #[tokio::test]
    async fn panic_is_reported_with_the_task_and_its_message() {
        for lifetime in [Lifetime::Endless, Lifetime::Finite] {
            let mut tasks = Tasks::default();
            tasks.spawn("other", std::future::pending());
            tasks.spawn_with("expiry", lifetime, async { panic!("a defect") });
            let message = tasks.failed().await.to_string();
            assert!(message.contains("expiry") && message.contains("a defect"), "{message}");
        }
    }
}
