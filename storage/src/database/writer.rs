//! The thread that writes committed rows to sled, so that a commit does not wait for sled.
//!
//! It writes the [`WriteBuffer`] when that has enough rows, or when a caller asks for it. If sled fails, the rows stay in
//! the buffer and the thread stops. The [`SledGuard`] keeps the failure.
//!
//! The same thread runs a [`rewrite`]. It gives that up as soon as somebody would have to wait for it.

use std::{
    io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::{self, JoinHandle},
};

use crate::database::{large_write, layout::Row, rewrite, sled_guard::SledGuard, write_buffer::WriteBuffer};

/// After a rewrite was given up, this many requests for another are ignored. The store makes one request each second.
const IGNORED_REQUESTS: u32 = 3;

/// The handle of the thread. Dropping it stops the thread; rows that are still in the buffer then do not reach sled.
#[derive(Debug)]
pub(crate) struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when the state changes in a way that the thread, `add` or `flush` waits for.
    changed: Condvar,
}

/// The buffer, and the progress of the thread. Batches are numbered in the order in which they were added.
#[derive(Debug, Default)]
struct State {
    buffer: WriteBuffer,
    /// The last batch that was added to the buffer.
    added: u64,
    /// The last batch that is in sled.
    written: u64,
    /// The last batch that a caller wants in sled, even if the buffer has few rows.
    requested: u64,
    /// The thread writes no more: sled failed, or the handle was dropped.
    stopped: bool,
    rewrite: Rewrite,
    /// The callers that wait in `flush`.
    waiting: usize,
    /// A smaller file is not rewritten, because the last rewrite has shown that it would gain little.
    rewrite_bytes_min: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Rewrite {
    #[default]
    Possible,
    /// It is requested, or runs.
    Due,
    /// This many requests are still ignored.
    Paused(u32),
}

impl Writer {
    /// Starts the thread.
    pub(super) fn start(sled: Arc<SledGuard>) -> io::Result<Writer> {
        let shared = Arc::<Shared>::default();
        let thread = thread::Builder::new().name("sled-writer".to_owned()).spawn({
            let shared = shared.clone();
            move || shared.run(&sled)
        })?;
        Ok(Writer { shared, thread: Some(thread) })
    }

    /// Adds the rows of a batch. Readers see them at once. Waits while the buffer is full.
    pub(crate) fn add(&self, rows: Vec<Row>) {
        let mut state = self.shared.wait_while(|state| state.buffer.is_full() && !state.stopped);
        state.buffer.add(rows);
        state.added += 1;
        if state.buffer.should_flush() {
            self.shared.changed.notify_all();
        }
    }

    /// Starts writing everything in the buffer, without waiting.
    pub(crate) fn request_flush(&self) {
        let mut state = self.shared.lock();
        if state.written < state.added {
            state.requested = state.added;
            self.shared.changed.notify_all();
        }
    }

    /// Starts a rewrite of a file with this size, without waiting.
    pub(crate) fn request_rewrite(&self, file_bytes: u64) {
        let mut state = self.shared.lock();
        state.rewrite = match state.rewrite {
            Rewrite::Paused(0) => Rewrite::Possible,
            Rewrite::Paused(requests) => Rewrite::Paused(requests - 1),
            Rewrite::Possible if file_bytes < state.rewrite_bytes_min => Rewrite::Possible,
            Rewrite::Possible | Rewrite::Due => Rewrite::Due,
        };
        self.shared.changed.notify_all();
    }

    /// Waits until everything in the buffer is in sled, and no rewrite runs. Returns at once if the thread has stopped.
    pub(crate) fn flush(&self) {
        let added = {
            let mut state = self.shared.lock();
            state.requested = state.added;
            state.waiting += 1;
            state.added
        };
        self.shared.changed.notify_all();
        let is_pending = |state: &State| state.written < added || state.rewrite == Rewrite::Due;
        let mut state = self.shared.wait_while(|state| is_pending(state) && !state.stopped);
        state.waiting -= 1;
    }

    /// Reads the buffer. A row that has left the buffer is in sled.
    pub(crate) fn read_buffer<T>(&self, read: impl FnOnce(&WriteBuffer) -> T) -> T {
        read(&self.shared.lock().buffer)
    }
}

impl Shared {
    fn run(&self, sled: &SledGuard) {
        loop {
            let has_rows = |state: &State| state.buffer.should_flush() || state.requested > state.written;
            let mut state =
                self.wait_while(|state| !has_rows(state) && state.rewrite != Rewrite::Due && !state.stopped);
            if state.stopped {
                return;
            }
            if !has_rows(&state) {
                drop(state);
                self.rewrite(sled);
                continue;
            }

            let (rows, last) = (state.buffer.begin_flush(), state.added);
            drop(state);

            let written = match rows.is_large() {
                true => large_write::write(sled, rows.sorted()),
                false => sled.write(&rows.sorted()),
            };
            let mut state = self.lock();
            if written.is_ok() {
                state.buffer.end_flush();
                state.written = last;
            } else {
                state.stopped = true;
            }
            self.changed.notify_all();
        }
    }

    fn rewrite(&self, sled: &SledGuard) {
        let before = sled.file_bytes();
        let may_continue = || {
            let state = self.lock();
            !state.buffer.is_full() && state.waiting == 0 && !state.stopped
        };
        let result = rewrite::run(sled, &may_continue);
        let after = sled.file_bytes();

        let mut state = self.lock();
        state.rewrite = Rewrite::Possible;
        match result {
            Ok(true) => {
                tracing::debug!("rewrote the database from {before} to {after} bytes");
                state.rewrite_bytes_min = after + after / 2;
            }
            Ok(false) => state.rewrite = Rewrite::Paused(IGNORED_REQUESTS),
            Err(error) => {
                tracing::warn!(%error, "cannot rewrite the database, so its file keeps growing");
                state.rewrite_bytes_min = before + before / 2;
            }
        }
        self.changed.notify_all();
    }

    fn wait_while(&self, condition: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        self.changed.wait_while(self.lock(), |state| condition(state)).unwrap_or_else(PoisonError::into_inner)
    }

    // The code under this lock leaves the rows complete even if it panics.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.lock().stopped = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // The panic hook has reported a panic of the thread.
            let _ = thread.join();
        }
    }
}
