//! Counts requests and watches in progress, for `/metrics`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct Load {
    requests: Arc<AtomicU64>,
    watches: Arc<AtomicU64>,
}

/// One request or watch, which is counted until this guard is dropped.
#[derive(Debug)]
pub struct InProgress(Arc<AtomicU64>);

impl Load {
    /// The requests that have no response yet. A watch stops counting here as soon as its first byte is sent.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    pub(crate) fn watches(&self) -> u64 {
        self.watches.load(Ordering::Relaxed)
    }

    pub fn request(&self) -> InProgress {
        InProgress::begin(&self.requests)
    }

    pub fn watch(&self) -> InProgress {
        InProgress::begin(&self.watches)
    }
}

impl InProgress {
    fn begin(count: &Arc<AtomicU64>) -> InProgress {
        count.fetch_add(1, Ordering::Relaxed);
        InProgress(count.clone())
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_requests_are_not_counted() {
        let load = Load::default();
        let (first, second) = (load.watch(), load.watch());
        drop(first);
        assert_eq!((load.watches(), load.requests()), (1, 0));
        drop(second);
        assert_eq!(load.watches(), 0);
    }
}
