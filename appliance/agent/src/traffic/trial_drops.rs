//! The attempts to connect that the kernel has dropped since the open trial began, and whether their samples are complete.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_analysis::traffic::Key;

use super::row::Row;

/// Upper limit for the dropped flows, and for their sources.
pub(super) const FLOWS_MAX: usize = 5_000;

/// The kernel omits samples only after a burst of 1,000, or of 100 from one source. A burst can fall into two seconds.
const FLOOD_SAMPLES: u32 = 500;
const BUSY_SOURCE_SAMPLES: u32 = 100;

/// Times are seconds of the archive.
#[derive(Default)]
pub(super) struct TrialDrops {
    /// The revision that has created the trial.
    pub(super) created: u64,
    pub(super) attempts: BTreeMap<Key, Attempts>,
    /// Whether the records have all connections that worked until the kernel began the trial.
    pub(super) has_listing: bool,
    /// Whether the attempts of any client can be missing.
    pub(super) is_flooded: bool,
    samples_of_source: BTreeMap<IpAddr, u32>,
    second: u32,
    samples_in_second: u32,
}

#[derive(Clone)]
pub(super) struct Attempts {
    /// It has the decision about the last attempt.
    pub(super) row: Row,
    pub(super) count: u64,
    pub(super) first: u32,
    pub(super) last: u32,
}

impl TrialDrops {
    pub(super) fn new(created: u64) -> TrialDrops {
        TrialDrops { created, ..TrialDrops::default() }
    }

    /// Counts samples against the limits of the kernel, which apply to all dropped packets.
    pub(super) fn count_samples(&mut self, now: u32, source: IpAddr, samples: u32) {
        if self.second != now {
            self.second = now;
            self.samples_in_second = 0;
        }
        self.samples_in_second = self.samples_in_second.saturating_add(samples);
        self.is_flooded |= self.samples_in_second >= FLOOD_SAMPLES;

        if self.samples_of_source.len() < FLOWS_MAX {
            let count = self.samples_of_source.entry(source).or_default();
            *count = count.saturating_add(samples);
        }
    }

    pub(super) fn add_attempts(&mut self, now: u32, row: &Row, count: u32) {
        let earlier = self.attempts.get(&row.key);
        if earlier.is_none() && self.attempts.len() >= FLOWS_MAX {
            self.is_flooded = true;
            return;
        }

        let first = earlier.map_or(now, |earlier| earlier.first);
        let count = earlier.map_or(0, |earlier| earlier.count) + u64::from(count);
        self.attempts.insert(row.key, Attempts { row: row.clone(), count, first, last: now });
    }

    /// Whether the kernel can have omitted samples of this source.
    pub(super) fn is_busy(&self, source: IpAddr) -> bool {
        self.samples_of_source.len() >= FLOWS_MAX
            || self.samples_of_source.get(&source).is_some_and(|count| *count >= BUSY_SOURCE_SAMPLES)
    }
}
