//! Decides when the recorder reads the kernel and saves the archive. A slow listing is repeated less often.

use std::time::{Duration, Instant};

/// How often the counters and the connections are read. The kernel keeps a connection for at least this time after its end.
const INTERVAL: Duration = Duration::from_secs(10);

/// How often the connections are read while nothing shows that there are new ones.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// After a listing comes a pause that is this many times as long.
const PAUSE_FACTOR: u32 = 25;

/// A faster listing is repeated for each query, without a pause.
const FAST_LISTING: Duration = Duration::from_millis(50);

const SAVE_INTERVAL: Duration = Duration::from_secs(3_600);
const SAVE_INTERVAL_WHILE_OBSERVING: Duration = Duration::from_secs(600);

pub(super) struct Schedule {
    counters: Reading,
    connections: Reading,
    /// The kernel's number of connections at the last listing. `None` if packets have passed since.
    connection_count: Option<u64>,
    saved: Instant,
}

/// When the kernel was last read.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub(super) start: Instant,
    pub(super) end: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Schedule {
        let reading = Reading { start: now, end: now };
        Schedule { counters: reading, connections: reading, connection_count: None, saved: now }
    }

    pub(super) fn counters_due(&self, has_policy_changed: bool) -> Instant {
        let earliest = self.counters.pause_end();
        if has_policy_changed { earliest } else { earliest.max(self.counters.end + INTERVAL) }
    }

    pub(super) fn counters_read(&mut self, reading: Reading) {
        self.counters = reading;
    }

    pub(super) fn packets_passed(&mut self) {
        self.connection_count = None;
    }

    /// `count` is the kernel's present number of connections.
    pub(super) fn are_connections_due(&self, now: Instant, has_policy_changed: bool, count: u64) -> bool {
        let may_have_new = match self.connection_count {
            None => true,
            Some(_) if has_policy_changed => false,
            Some(earlier) => earlier != count || now >= self.connections.end + IDLE_INTERVAL,
        };
        may_have_new && now >= self.connections.pause_end()
    }

    pub(super) fn may_list_for_query(&self, now: Instant) -> bool {
        now >= self.connections.pause_end() || self.connections.duration() < FAST_LISTING
    }

    pub(super) fn connections_read(&mut self, reading: Reading, count: u64) {
        self.connections = reading;
        self.connection_count = Some(count);
    }

    pub(super) fn is_save_due(&self, now: Instant, is_observing: bool) -> bool {
        let interval = if is_observing { SAVE_INTERVAL_WHILE_OBSERVING } else { SAVE_INTERVAL };
        now >= self.saved + interval
    }

    pub(super) fn saved(&mut self, now: Instant) {
        self.saved = now;
    }
}

impl Reading {
    fn duration(self) -> Duration {
        self.end - self.start
    }

    fn pause_end(self) -> Instant {
        self.end + self.duration() * PAUSE_FACTOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_host_lists_its_connections_once_a_minute() {
        let start = Instant::now();
        let mut schedule = Schedule::new(start);
        schedule.connections_read(Reading { start, end: start }, 5);
        assert!(!schedule.are_connections_due(start + INTERVAL, false, 5));
        assert!(schedule.are_connections_due(start + INTERVAL, false, 6));
        assert!(schedule.are_connections_due(start + IDLE_INTERVAL, false, 5));
        schedule.packets_passed();
        assert!(schedule.are_connections_due(start, true, 5));
    }

    #[test]
    fn changes_and_queries_wait_for_the_pause_after_a_slow_listing() {
        let start = Instant::now();
        let end = start + Duration::from_millis(200);
        let mut schedule = Schedule::new(start);
        schedule.counters_read(Reading { start, end });
        schedule.connections_read(Reading { start, end }, 5);
        let pause_end = end + Duration::from_secs(5);
        assert_eq!([true, false].map(|changed| schedule.counters_due(changed)), [pause_end, end + INTERVAL]);
        assert_eq!([end, pause_end].map(|now| schedule.may_list_for_query(now)), [false, true]);
    }
}
