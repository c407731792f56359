//! Decides how long the dataplane keeps the timed bans that the kernel had when the node started.
//!
//! A replica writes timed bans to its disk late, so after a crash its store can lack some that the kernel still has. Only a leader can tell
//! whether such a ban was lost or lifted. So a node that starts without a leader keeps the kernel's bans until its store has caught up.

use appliance_storage::Revision;
use tokio::task::JoinSet;

use crate::enforce::trial_events::LocalStore;

/// The state of the bans from the kernel.
pub(super) enum KeptBans {
    /// The syncer has not passed the policy to the dataplane yet.
    Undecided,
    /// The bans are kept. The task returns the revision of the store once the store has caught up with a leader.
    AwaitingLeader(JoinSet<Option<Revision>>),
    /// The bans are kept until the dataplane has this revision.
    Until(Revision),
    /// Only the bans in the store count.
    Ended,
}

impl KeptBans {
    /// Returns whether the dataplane must begin to keep the bans. The syncer calls this whenever it lists the policy, but only the first
    /// call decides. `is_current` says that a leader has confirmed that the store has all changes.
    pub(super) fn begin(&mut self, is_current: bool, store: impl LocalStore) -> bool {
        if !matches!(self, KeptBans::Undecided) {
            return false;
        }
        if is_current {
            *self = KeptBans::Ended;
            return false;
        }

        let mut first_contact = JoinSet::new();
        first_contact.spawn(store.wait_until_current());
        *self = KeptBans::AwaitingLeader(first_contact);
        true
    }

    /// Waits until the dataplane can stop keeping the bans: the store has caught up, and `passed_on`, the revision of the dataplane, has
    /// reached it. Completes only once. Cancel safe.
    pub(super) async fn ended(&mut self, passed_on: Revision) {
        if let KeptBans::AwaitingLeader(first_contact) = self
            && let Some(Ok(Some(revision))) = first_contact.join_next().await
        {
            *self = KeptBans::Until(revision);
        }

        match self {
            KeptBans::Until(revision) if passed_on >= *revision => *self = KeptBans::Ended,
            _ => std::future::pending().await,
        }
    }
}
