//! The flows of the last hour, in memory, for `flows`, `drops` and previews.
//!
//! The counts are kept by minute and by [`Row`], which is a flow together with its decision. Each minute has its own limit, so a flood
//! cannot remove the earlier minutes. A query sums up the minutes of each row.
//!
//! A *stranger* is a public address that belongs to no member. A *foreign* drop is one by the table of another program.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use appliance_analysis::traffic::{Decision, Filter, Flow, HostTraffic, Outcome, Total};

use super::row::Row;
use super::scans::{Known, Scans};

/// For how long the flows are kept.
pub const SECONDS_KEPT: u32 = 3_600;

/// The minutes in [`Flow::per_minute`].
const MINUTES_SHOWN: u32 = 15;

/// Up to this number, the flows of port scans are listed like others. More are only summed up.
const SCANS_LISTED_MAX: usize = 3;

/// What was seen of a row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    /// The packets that the kernel has sampled.
    pub(super) samples: u32,
    /// Those of the samples that are no attempt to connect, such as a late FIN.
    pub(super) late: u32,
    /// The new connections in conntrack.
    pub(super) connections: u32,
    /// The connections that have got their first reply.
    pub(super) answered: u32,
}

impl Counts {
    /// The sampled packets that would have opened a connection.
    pub(super) fn attempts(self) -> u32 {
        self.samples.saturating_sub(self.late)
    }
}

/// The counts of one row in one minute.
#[derive(Clone, Copy)]
struct Entry {
    counts: Counts,
    /// The seconds within the minute at which the row was first and last seen.
    seconds: [u8; 2],
}

#[derive(Default)]
struct Minute {
    number: u32,
    /// Filled from `Recent::current` when the minute is over, because a vector needs less memory than a map.
    rows: Vec<(Row, Entry)>,
    /// The packets that our rules have denied, according to their counters.
    denied: u64,
    /// How many of the denied packets were sampled.
    sampled: u64,
    /// The samples and connections for which there was no room.
    omitted: u64,
    /// The number of rows that other programs have dropped.
    foreign_rows: usize,
    /// The denied packets by rule.
    totals: BTreeMap<Arc<Decision>, u64>,
}

/// The records of the last hour. Times are seconds on the recorder's clock.
pub(super) struct Recent {
    minutes: VecDeque<Minute>,
    /// The rows of the last minute.
    current: BTreeMap<Row, Entry>,
    /// The connections that were open at the last listing.
    pub(super) open: BTreeMap<Row, u32>,
    rows_max: usize,
    start: u32,
}

impl Recent {
    /// Records that need at most `bytes`.
    pub(super) fn new(bytes: usize, now: u32) -> Recent {
        // An hour touches 61 minutes, and the maps `current` and `open` need as much memory as six more.
        let rows_max = bytes / size_of::<(Row, Entry)>() / (SECONDS_KEPT as usize / 60 + 7);
        Recent {
            minutes: VecDeque::new(),
            current: BTreeMap::new(),
            open: BTreeMap::new(),
            rows_max,
            start: now,
        }
    }

    /// Whether a list with this length can take another row. Strangers and broadcasts get only a half, so that they cannot hide the others.
    pub(super) fn has_room(&self, length: usize, is_stranger: bool) -> bool {
        length < if is_stranger { self.rows_max / 2 } else { self.rows_max }
    }

    /// The minute of this time. It is begun if necessary.
    fn minute(&mut self, now: u32) -> &mut Minute {
        if self.minutes.back().is_none_or(|last| last.number != now / 60) {
            if let Some(last) = self.minutes.back_mut() {
                last.rows = std::mem::take(&mut self.current).into_iter().collect();
            }
            self.minutes.push_back(Minute { number: now / 60, ..Minute::default() });
            self.expire(now);
        }
        let last = self.minutes.len() - 1;
        &mut self.minutes[last]
    }

    /// Forgets what is older than an hour.
    pub(super) fn expire(&mut self, now: u32) {
        self.minutes.retain(|minute| (minute.number + 1) * 60 + SECONDS_KEPT > now);
        if self.minutes.is_empty() {
            self.current.clear();
        }
    }

    /// Adds counts to a row. Returns whether the row is new in this minute.
    pub(super) fn add(&mut self, now: u32, row: &Row, counts: Counts) -> bool {
        // `sampled` is compared with `denied`, which counts only the packets that our own rules drop.
        let is_own_denial = row.decision.verdict == Outcome::Deny && row.decision.foreign.is_none();
        self.minute(now).sampled += u64::from(if is_own_denial { counts.samples } else { 0 });

        let second = (now % 60) as u8;
        if let Some(entry) = self.current.get_mut(row) {
            entry.counts.samples += counts.samples;
            entry.counts.late += counts.late;
            entry.counts.connections += counts.connections;
            entry.counts.answered += counts.answered;
            entry.seconds[1] = second;
            return false;
        }

        if row.decision.foreign.is_some() && !self.take_foreign_room(now, row) {
            return false;
        }
        let has_room = self.has_room(self.current.len(), row.is_stranger || row.is_broadcast);
        if has_room {
            self.current.insert(row.clone(), Entry { counts, seconds: [second; 2] });
        } else {
            self.omit(now, counts.samples.max(counts.connections));
        }
        has_room
    }

    /// Reserves room for a row that another program has dropped, and returns whether there was any. Such rows get a quarter of a minute's
    /// room, so that they cannot displace the flows that previews need.
    fn take_foreign_room(&mut self, now: u32, row: &Row) -> bool {
        let taken = self.minute(now).foreign_rows;
        let has_room = self.has_room(4 * taken, row.is_stranger || row.is_broadcast);
        self.minute(now).foreign_rows += usize::from(has_room);
        has_room
    }

    pub(super) fn omit(&mut self, now: u32, count: u32) {
        self.minute(now).omitted += u64::from(count);
    }

    /// Adds denied packets to the total of one rule, or without a rule to the total of all.
    pub(super) fn count(&mut self, now: u32, rule: Option<&Arc<Decision>>, packets: u64) {
        let (rows_max, minute) = (self.rows_max, self.minute(now));
        match rule {
            None => minute.denied += packets,
            Some(rule) if minute.totals.len() < rows_max / 10 || minute.totals.contains_key(rule) => {
                *minute.totals.entry(rule.clone()).or_default() += packets;
            }
            Some(_) => {}
        }
    }

    /// The flows that match the filter. `answered` returns how many seconds ago the server of a flow has last replied.
    pub(super) fn select(
        &self,
        now: u32,
        filter: &Filter,
        known: &Known,
        answered: &dyn Fn(&Row) -> Option<u32>,
    ) -> HostTraffic {
        let first = now.saturating_sub(filter.seconds) / 60;
        let mut traffic = HostTraffic { seconds: now - self.start.max(first * 60), ..HostTraffic::default() };

        // Collect the entries of all minutes, each with its row and the number of its minute. An open connection adds a row without an
        // entry.
        let mut entries: Vec<(&Row, u32, Option<&Entry>)> = Vec::new();
        for minute in self.minutes.iter().filter(|minute| minute.number >= first) {
            // The rows of the last minute are still in `current`.
            let is_last = self.minutes.back().is_some_and(|last| last.number == minute.number);
            let current = self.current.iter().filter(|_| is_last);
            let rows = minute.rows.iter().map(|(row, entry)| (row, entry)).chain(current);
            entries.extend(rows.map(|(row, entry)| (row, minute.number, Some(entry))));
            traffic.denied += minute.denied;
            traffic.sampled += minute.sampled;
            traffic.omitted += minute.omitted;
            for (decision, packets) in &minute.totals {
                traffic.add_total(Total { decision: Decision::clone(decision), packets: *packets });
            }
        }
        entries.extend(self.open.keys().map(|row| (row, u32::MAX, None)));
        entries.sort_unstable_by(|one, other| (one.0, one.1).cmp(&(other.0, other.1)));

        // Each chunk has the entries of one row, so `entries[0].0` is that row.
        let rows = || entries.chunk_by(|one, next| one.0 == next.0);
        let scans = Scans::find(rows().map(|entries| entries[0].0), known);
        let is_scan = |row: &Row| scans.has(row) && answered(row).is_none();
        let wanted = || rows().filter(|entries| filter.matches(&entries[0].0.key, &entries[0].0.decision));
        let lists_scans = filter.lists_scans()
            || wanted().filter(|entries| is_scan(entries[0].0)).count() <= SCANS_LISTED_MAX;

        // The flows that are kept are ranked without a preference for those between hosts.
        let is_between_hosts = |_: &Flow| false;
        let mut last_scanner = None;
        for entries in wanted() {
            let row = entries[0].0;
            let flow = Flow {
                is_scan: is_scan(row),
                is_broadcast: row.is_broadcast,
                ..self.flow(now, entries, answered(row))
            };

            if flow.is_scan && !lists_scans {
                traffic.scans.count += flow.count;
                if last_scanner != Some(row.key.source) {
                    last_scanner = Some(row.key.source);
                    traffic.scans.addresses += 1;
                }
                *traffic.scans.ports.entry(row.key.service()).or_default() += flow.count;
                continue;
            }

            if flow.is_broadcast {
                traffic.broadcasts.flows += 1;
                traffic.broadcasts.count += flow.count;
            }
            traffic.flows.push(flow);
            if traffic.flows.len() > 2 * filter.limit {
                traffic.keep_first(filter.limit, &is_between_hosts);
            }
        }
        traffic.finish(filter.limit, &is_between_hosts);
        traffic
    }

    /// The sum of the entries of one row, which are sorted by their minutes.
    fn flow(&self, now: u32, entries: &[(&Row, u32, Option<&Entry>)], answered: Option<u32>) -> Flow {
        let row = entries[0].0;
        let mut flow = Flow::new(row.direction, row.key, Decision::clone(&row.decision));
        flow.domain = row.domain.as_deref().map(str::to_owned);
        flow.per_minute = vec![0; MINUTES_SHOWN as usize];

        for (minute, Entry { counts, seconds }) in
            entries.iter().filter_map(|(_, minute, entry)| Some((minute, (*entry)?)))
        {
            let count = counts.samples.max(counts.connections);
            let [first, last] = seconds.map(|second| now - (minute * 60 + u32::from(second)));

            flow.count += u64::from(count);
            flow.answered += u64::from(counts.answered);
            flow.first_seconds_ago = flow.first_seconds_ago.max(first);
            flow.last_seconds_ago = last;
            if let Some(shown) = flow.per_minute.iter_mut().rev().nth((now / 60 - minute) as usize) {
                *shown = count;
            }
        }
        flow.open = self.open.get(row).copied().map_or(0, u64::from);

        let mut counts = entries.iter().filter_map(|(_, _, entry)| entry.map(|entry| entry.counts));
        if row.decision.verdict != Outcome::Deny {
            flow.answered_seconds_ago = answered;
        } else if row.decision.foreign.is_some() {
            // After a later answer, the other program may have stopped dropping the flow.
            flow.answered_seconds_ago = answered.filter(|age| *age > flow.last_seconds_ago);
        } else if counts.any(|counts| counts.attempts() > 0) {
            // An older connection can get replies after a new one was denied.
            flow.answered_seconds_ago = answered.map(|age| age.max(flow.last_seconds_ago));
        }
        flow
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use appliance_analysis::traffic::{Direction, Key};
    use appliance_resources::packet::check::Check;

    use super::*;

    fn denied(source: IpAddr, port: u16) -> Row {
        let key = Key { source, destination: [10, 0, 0, 1].into(), protocol: 6, port };
        let is_stranger = appliance_analysis::traffic::is_public(source);
        Row {
            key,
            direction: Direction::Incoming,
            is_stranger,
            is_broadcast: false,
            domain: None,
            decision: Arc::new(Decision::by(Outcome::Deny, Check::End)),
        }
    }

    fn select(recent: &Recent, now: u32, seconds: u32) -> HostTraffic {
        recent.select(now, &Filter { seconds, limit: 10, ..Filter::default() }, &Known::default(), &|_| None)
    }

    const ONE: Counts = Counts { samples: 1, late: 0, connections: 0, answered: 0 };

    #[test]
    fn flood_stays_within_the_memory_and_hides_no_known_client() {
        let (bytes, mut recent) = (200_000, Recent::new(200_000, 0));
        for now in 0..2 * SECONDS_KEPT {
            for number in 0..5 {
                recent.add(
                    now,
                    &denied(std::net::Ipv4Addr::from_bits(0x2000_0000 + now * 5 + number).into(), 23),
                    ONE,
                );
            }
            if now % 60 == 59 {
                recent.add(now, &denied([10, 0, 0, 2].into(), 5432), ONE);
            }
        }
        let rows: usize = recent.minutes.iter().map(|minute| minute.rows.capacity()).sum();
        assert!(rows * size_of::<(Row, Entry)>() < bytes, "{rows}");
        let traffic = select(&recent, 2 * SECONDS_KEPT - 1, SECONDS_KEPT);
        assert_eq!(
            traffic.flows.iter().map(|flow| (flow.key.port, flow.count)).collect::<Vec<_>>(),
            [(5432, 61)]
        );
        assert_eq!(traffic.scans.count + traffic.omitted + 61, traffic.sampled);
    }

    #[test]
    fn counts_and_times_are_those_of_the_asked_minutes() {
        let (mut recent, row) = (Recent::new(1_000_000, 0), denied([10, 0, 0, 2].into(), 80));
        for now in [10, 50, 130, 200] {
            recent.add(now, &row, ONE);
            recent.count(now, None, 7);
        }
        let summary = |seconds| {
            let traffic = select(&recent, 210, seconds);
            let flow = &traffic.flows[0];
            (
                traffic.denied,
                flow.count,
                flow.first_seconds_ago,
                flow.last_seconds_ago,
                flow.per_minute[11..].to_vec(),
            )
        };
        assert_eq!(summary(3_600), (28, 4, 200, 10, vec![2, 0, 1, 1]));
        assert_eq!(summary(60), (14, 2, 80, 10, vec![0, 0, 1, 1]));
        recent.expire(4_000);
        assert!(select(&recent, 4_000, u32::MAX).flows.is_empty());
    }
}
