//! Decides when the traffic recorder reads the rule counters, lists the connections in conntrack, and saves its archive. An expensive
//! listing is repeated less often.
//!
//! The cost of a listing is its CPU time. By elapsed time, every listing on a busy host would count as expensive, and queries would
//! miss the newest flows.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// How often the counters and the connections are read. The kernel keeps a connection for at least this time after its end.
const INTERVAL: Duration = Duration::from_secs(10);

/// How often the connections are read while nothing shows that there are new ones.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// After a listing comes a pause that is this many times its cost.
const PAUSE_FACTOR: u32 = 25;

/// The shortest interval, and the pause factor, for the extra listings while the table of another program is suspected of dropping
/// connections. These listings show whether any connection still gets past that table.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(2);
const SUSPECT_PAUSE_FACTOR: u32 = 200;

/// A listing that costs less than this is repeated for each query, without a pause.
const CHEAP_LISTING: Duration = Duration::from_millis(50);

const SAVE_INTERVAL: Duration = Duration::from_secs(3_600);
const SAVE_INTERVAL_WHILE_OBSERVING: Duration = Duration::from_secs(600);

pub(super) struct Schedule {
    counters: Reading,
    connections: Reading,
    /// The kernel's number of connections at the last listing. `None` if packets have passed since.
    connection_count: Option<u64>,
    saved: Instant,
}

/// When the kernel was last read, and the CPU time for that.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    end: Instant,
    cost: Duration,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Schedule {
        let reading = Reading { end: now, cost: Duration::ZERO };
        Schedule { counters: reading, connections: reading, connection_count: None, saved: now }
    }

    pub(super) fn counters_due(&self, has_policy_changed: bool) -> Instant {
        let earliest = self.counters.pause_end();
        if has_policy_changed { earliest } else { earliest.max(self.counters.end + INTERVAL) }
    }

    pub(super) fn counters_read(&mut self, reading: Reading) {
        self.counters = reading;
    }

    /// Notes that packets have passed, so that there may be new connections.
    pub(super) fn packets_passed(&mut self) {
        self.connection_count = None;
    }

    /// Whether to list the connections now. `count` is the kernel's present number of connections.
    pub(super) fn are_connections_due(&self, now: Instant, has_policy_changed: bool, count: u64) -> bool {
        let may_have_new = match self.connection_count {
            None => true,
            Some(_) if has_policy_changed => false,
            Some(earlier) => earlier != count || now >= self.connections.end + IDLE_INTERVAL,
        };
        may_have_new && now >= self.connections.pause_end()
    }

    pub(super) fn may_list_for_suspects(&self, now: Instant) -> bool {
        now >= self.connections.end + SUSPECT_INTERVAL.max(self.connections.cost * SUSPECT_PAUSE_FACTOR)
    }

    pub(super) fn may_list_for_query(&self, now: Instant) -> bool {
        now >= self.connections.pause_end() || self.connections.cost < CHEAP_LISTING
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
    /// Runs `read`, which must do its work on this thread.
    pub(super) fn measure<T>(read: impl FnOnce() -> T) -> (T, Reading) {
        let start = cpu_time();
        let result = read();

        (result, Reading { end: Instant::now(), cost: cpu_time().saturating_sub(start) })
    }

    fn pause_end(self) -> Instant {
        self.end + self.cost * PAUSE_FACTOR
    }
}

/// The CPU time of this thread. It includes the work of the kernel for a netlink request.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_host_lists_its_connections_once_a_minute() {
        let start = Instant::now();
        let mut schedule = Schedule::new(start);
        schedule.connections_read(Reading { end: start, cost: Duration::ZERO }, 5);
        assert!(!schedule.are_connections_due(start + INTERVAL, false, 5));
        assert!(schedule.are_connections_due(start + INTERVAL, false, 6));
        assert!(schedule.are_connections_due(start + IDLE_INTERVAL, false, 5));
        schedule.packets_passed();
        assert!(schedule.are_connections_due(start, true, 5));
    }

    #[test]
    fn listing_that_has_only_waited_delays_no_query() {
        let mut schedule = Schedule::new(Instant::now());
        let ((), reading) = Reading::measure(|| std::thread::sleep(2 * CHEAP_LISTING));

        schedule.connections_read(reading, 5);

        assert!(schedule.may_list_for_query(reading.end));
    }

    #[test]
    fn changes_and_queries_wait_for_the_pause_after_an_expensive_listing() {
        let start = Instant::now();
        let cost = Duration::from_millis(200);
        let end = start + cost;
        let mut schedule = Schedule::new(start);
        schedule.counters_read(Reading { end, cost });
        schedule.connections_read(Reading { end, cost }, 5);
        let pause_end = end + Duration::from_secs(5);
        assert_eq!([true, false].map(|changed| schedule.counters_due(changed)), [pause_end, end + INTERVAL]);
        assert_eq!([end, pause_end].map(|now| schedule.may_list_for_query(now)), [false, true]);
    }
}
