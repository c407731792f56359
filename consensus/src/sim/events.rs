//! The event queue of the simulation, ordered by simulated time in milliseconds. Events with the same time keep their order.

use std::collections::BTreeMap;

use super::process::Input;

/// Something that happens at a simulated time. The first field is the id of the member.
#[derive(Debug)]
pub(crate) enum Event {
    /// A member receives an input.
    Arrive(u64, Box<Input>),
    /// A member processes its inputs, and a tick if it is due.
    Wake(u64),
    /// The export of a member has ended. The second field is `Member::starts` when the export began, so that a later process ignores it.
    Exported(u64, u64),
    /// A member starts.
    Restart(u64),
    /// A client sends a request.
    Client,
    /// A random fault occurs.
    Fault,
}

/// All future events.
#[derive(Default)]
pub(crate) struct Events {
    /// The events by their time, and then by the order in which they were pushed.
    events: BTreeMap<(u64, u64), Event>,
    order: u64,
}

impl Events {
    pub(crate) fn push(&mut self, at: u64, event: Event) {
        self.order += 1;
        self.events.insert((at, self.order), event);
    }

    /// Removes the next event, if its time is not after `end`.
    pub(crate) fn pop_until(&mut self, end: u64) -> Option<(u64, Event)> {
        let next = self.events.first_entry().filter(|next| next.key().0 <= end)?;
        let ((at, _), event) = next.remove_entry();
        Some((at, event))
    }
}
