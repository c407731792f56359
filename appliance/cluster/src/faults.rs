//! Faults that end-to-end tests inject, to prove that their checks find them.
//!
//! The environment variable `APPLIANCE_FAULT` selects the fault, which is logged. Only builds with debug assertions
//! contain faults.

use appliance_resources::AnyResource;
use appliance_storage::{Op, Reply, Revision};

/// Whether linearizable reads return the local state without asking the leader.
pub fn stale_read() -> bool {
    selected::is("stale-read")
}

/// Sometimes returns a successful reply for a put that is never proposed.
pub fn lost_write(then: &[Op], now: Revision) -> Option<Vec<Reply>> {
    if !selected::sometimes("lost-write") {
        return None;
    }
    let [Op::Put { key, value }] = then else { return None };
    let revision = Revision(now.0 + 1);
    let record = appliance_storage::Record {
        key: key.clone(),
        value: value.clone().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
    };
    Some(vec![Reply::Put { record, changed: true }])
}

/// Whether a watch must omit this event.
pub fn skipped_event() -> bool {
    selected::sometimes("skipped-event")
}

/// Whether the store applies one write with another value than the other members.
#[cfg(debug_assertions)]
pub(crate) fn diverges() -> bool {
    selected::is("diverged")
}

/// Whether the background task with this name must return instead of running. With the fault `task-panics:NAME`, this call panics.
pub(crate) fn ends_task(name: &str) -> bool {
    assert!(!selected::is(&format!("task-panics:{name}")), "injected fault");
    selected::is(&format!("task-returns:{name}"))
}

/// The protocol version that a joining node reports instead of its own.
pub(crate) fn protocol(own: u32) -> u32 {
    own + u32::from(selected::is("newer-protocol")) - u32::from(selected::is("older-protocol"))
}

/// Whether the history guard overlooks that its host has joined again under another name.
pub fn overlooks_new_name() -> bool {
    selected::is("overlooked-name")
}

/// Whether a join ignores the option `--ssh-on` of its token.
pub(crate) fn loses_ssh_on() -> bool {
    selected::is("lost-ssh-on")
}

/// Whether this process acts as the next version, which supports one more feature level.
pub(crate) fn newer_version() -> bool {
    selected::is("newer-version")
}

/// Ends the process at once, as a power cut would, if the fault is `crash-before:STEP`.
pub fn crash_before(step: &str) {
    if selected::is(&format!("crash-before:{step}")) {
        std::process::abort();
    }
}

/// Whether only the next version can enforce an object.
pub(crate) fn uses_newer_feature(resource: &AnyResource) -> bool {
    newer_version() && resource.meta().annotations.contains_key("appliance/newer-feature")
}

#[cfg(not(debug_assertions))]
mod selected {
    pub(super) const fn is(_: &str) -> bool {
        false
    }

    pub(super) const fn sometimes(_: &str) -> bool {
        false
    }
}

#[cfg(debug_assertions)]
mod selected {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A fault that happens sometimes happens once in this number of calls.
    const ONE_IN: u64 = 40;

    static SELECTED: OnceLock<Option<String>> = OnceLock::new();
    static CALLS: AtomicU64 = AtomicU64::new(0);

    pub(super) fn is(fault: &str) -> bool {
        let read = || {
            let selected = std::env::var("APPLIANCE_FAULT").ok();
            if let Some(selected) = &selected {
                tracing::error!("test build with an injected fault: {selected}");
            }
            selected
        };
        SELECTED.get_or_init(read).as_deref() == Some(fault)
    }

    pub(super) fn sometimes(fault: &str) -> bool {
        is(fault) && CALLS.fetch_add(1, Ordering::Relaxed) % ONE_IN == ONE_IN - 1
    }
}
