//! Helpers for panics. After a failure of the disk or of the state machine, a member stops by a panic, which the raft thread catches and
//! reports as the reason.

use std::{
    any::Any,
    panic,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Stops this member. The raft thread catches the panic and reports the reason.
pub(crate) fn stop_member(reason: String) -> ! {
    // Unlike `panic!`, this prints nothing to standard error.
    panic::resume_unwind(Box::new(reason))
}

/// Returns the message of a caught panic.
pub(crate) fn message(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "panic without a message".to_owned())
}

/// Locks a mutex. No code of this crate panics while it changes the data of a mutex, so the data is valid after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
