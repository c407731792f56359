//! Counts what happened in the simulated runs. A long test checks these counts, because runs that pass without meeting any faults prove
//! nothing.

/// The number of events of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Statistics {
    pub(crate) power_cuts: u64,
    pub(crate) lost_disks: u64,
    pub(crate) terms: u64,
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    pub(crate) changes: u64,
    pub(crate) transfers: u64,
    pub(crate) restores: u64,
    /// Connections of replicas to the members that they follow.
    pub(crate) followed: u64,
    /// Schedules that lost their quorum permanently.
    pub(crate) quorums_lost: u64,
}

impl Statistics {
    pub(crate) fn add(&mut self, other: &Statistics) {
        self.power_cuts += other.power_cuts;
        self.lost_disks += other.lost_disks;
        self.terms += other.terms;
        self.writes += other.writes;
        self.reads += other.reads;
        self.changes += other.changes;
        self.transfers += other.transfers;
        self.restores += other.restores;
        self.followed += other.followed;
        self.quorums_lost += other.quorums_lost;
    }

    /// Checks that a run contained enough of everything.
    pub(crate) fn assert_enough(&self) {
        let done = [
            self.power_cuts,
            self.lost_disks,
            self.terms,
            self.writes,
            self.reads,
            self.changes,
            self.restores,
            self.followed,
        ];
        assert!(done.iter().all(|times| *times >= 500) && self.transfers >= 50, "too few events: {self:?}");
        assert!(self.quorums_lost < 100, "too many schedules end without a quorum: {self:?}");
    }
}
