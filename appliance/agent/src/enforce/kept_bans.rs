//! Decides how long the dataplane keeps the timed bans that the kernel had at the start.
//!
//! A replica writes timed bans to its disk late, so after a crash its store can lack some. Only a leader can tell whether such a ban
//! was lost or lifted.

use appliance_storage::Revision;
use tokio::task::JoinSet;

use crate::enforce::trial_events::LocalStore;

/// The state of the bans from the kernel.
pub(super) enum KeptBans {
    /// The dataplane has no list yet.
    Undecided,
    /// The task returns the revision of the store once that has caught up with a leader.
    AwaitingLeader(JoinSet<Option<Revision>>),
    /// The bans end when the dataplane has this revision.
    Until(Revision),
    /// Only the store counts.
    Ended,
}

impl KeptBans {
    /// Runs before each list. Returns whether the dataplane must begin to keep the bans.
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

    /// Completes once, when the store has caught up and the dataplane has all of that. `passed_on` is its revision. Cancel safe.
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
