//! A value that cannot be edited without becoming stale.
//!
//! The controller keeps the wanted table in it. So a new source of rules needs no flag of its own: it must edit the table to reach
//! the kernel, and that edit causes the change.

use std::ops::Deref;

/// Reading goes through `Deref`, and writing only through [`Tracked::edit`].
pub(super) struct Tracked<T> {
    value: T,
    is_stale: bool,
}

impl<T> Tracked<T> {
    pub(super) fn new(value: T) -> Tracked<T> {
        Tracked { value, is_stale: true }
    }

    pub(super) fn edit(&mut self) -> &mut T {
        self.mark_stale();
        &mut self.value
    }

    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn mark_fresh(&mut self) {
        self.is_stale = false;
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }
}

impl<T> Deref for Tracked<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}
