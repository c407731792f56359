//! Tells a replica that the cluster has a quorum. A replica has no contact with the voters. It follows one member, its *source*, and has a
//! quorum as long as that member reports a leader.
//!
//! A replica that enters the raft group leaves its source, and the voters reach it only a moment later. Until then, its last contact
//! through the source still counts. Otherwise every new learner would report a lost quorum.

use crate::message::LeaderTerm;
use crate::status::{QUORUM_TIMEOUT_TICKS, Status};

/// The source has reported that it reaches this leader.
#[derive(Clone, Copy)]
pub(super) struct RelayedContact {
    leader: LeaderTerm,
    /// Ticks since this node has entered the raft group.
    ticks: u32,
}

impl RelayedContact {
    pub(super) fn new(leader: LeaderTerm) -> RelayedContact {
        RelayedContact { leader, ticks: 0 }
    }

    /// The contact after one more tick in the raft group, or `None` if it is too old by then.
    pub(super) fn aged(self) -> Option<RelayedContact> {
        (self.ticks < QUORUM_TIMEOUT_TICKS).then_some(RelayedContact { ticks: self.ticks + 1, ..self })
    }

    /// Counts this contact in the status, and fills in the leader if raft does not know it yet.
    pub(super) fn add_to(self, status: &mut Status) {
        status.quorum_contact = status.quorum_contact.min(self.ticks);

        if status.term == self.leader.term {
            status.leader.get_or_insert(self.leader.id);
        }
    }
}
