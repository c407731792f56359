//! Collects the attempts to connect that the kernel has dropped since the open trial began. `stopped_working` compares them with the flows
//! that worked before.
//!
//! The kernel limits how many dropped packets it samples, in total and for each source. So this file also notes when samples may be
//! missing, because the absence of drops then proves nothing.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_analysis::traffic::Key;

use super::row::Row;

/// Upper limit for the dropped flows, and for their sources.
pub(super) const FLOWS_MAX: usize = 5_000;

/// From this number of samples in a second, some may be missing. The kernel omits samples after a burst of 1,000, which can fall into two
/// seconds.
const FLOOD_SAMPLES: u32 = 500;
/// From this number of samples of one source, some of that source may be missing. It is the kernel's burst for each source.
const BUSY_SOURCE_SAMPLES: u32 = 100;

/// The drops during one trial. Times are seconds on the recorder's clock.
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

/// The dropped attempts of one flow, with the times of the first and the last.
#[derive(Clone)]
pub(super) struct Attempts {
    /// The row of the last attempt, with its decision.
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
