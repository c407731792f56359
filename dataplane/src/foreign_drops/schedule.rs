//! Decides in which spans the kernel counts packets, and how long it traces them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::foreign_drops::span::Span;

/// How long the counters wait for the next loss, and a trace for its first drop. A person needs some time to try again.
const WAIT_TIME: Duration = Duration::from_secs(20);
/// How long a trace runs once it has found a drop.
const TRACE_TIME: Duration = Duration::from_secs(5);
/// How long the rules of a trace stay after its end, so that the next one needs no change of rules.
const REUSE_TIME: Duration = Duration::from_secs(10);

/// Which spans our table should observe, and whether it should trace packets there.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Watch {
    /// The spans with counters.
    pub(crate) spans: Vec<Span>,
    /// The end of the current or the last trace. `None` if the table needs no rules for it.
    pub(crate) trace_ends: Option<Instant>,
}

/// The state between two steps of the observer.
#[derive(Default)]
pub(super) struct Schedule {
    counted_until: BTreeMap<Span, Instant>,
    trace_ends: Option<Instant>,
    last_explained: Option<Instant>,
}

impl Schedule {
    /// Starts or prolongs the counting in a span, because packets may be getting lost there.
    pub(super) fn on_suspicion(&mut self, now: Instant, span: Span) {
        self.counted_until.insert(span, now + WAIT_TIME);
    }

    /// Also starts a trace, because a packet was certainly lost in this span.
    pub(super) fn on_loss(&mut self, now: Instant, span: Span) {
        self.on_suspicion(now, span);

        if self.trace_ends.is_none_or(|end| end <= now) {
            let is_continued = self.last_explained.is_some_and(|time| now < time + TRACE_TIME);
            self.trace_ends = Some(now + if is_continued { TRACE_TIME } else { WAIT_TIME });
        }
    }

    /// Shortens the trace, because it has found a drop.
    pub(super) fn on_explained(&mut self, now: Instant) {
        self.last_explained = Some(now);
        self.trace_ends = self.trace_ends.map(|end| end.min(now + TRACE_TIME));
    }

    /// Chooses which of the host's spans to observe. A trace needs all of them, to know that a packet has passed.
    pub(super) fn watch(&mut self, now: Instant, mut spans: Vec<Span>) -> Watch {
        self.counted_until.retain(|_, end| now < *end);
        self.trace_ends.take_if(|end| spans.is_empty() || *end + REUSE_TIME <= now);

        if self.trace_ends.is_none() {
            spans.retain(|span| self.counted_until.contains_key(span));
        }
        Watch { spans, trace_ends: self.trace_ends }
    }
}

#[test]
fn only_a_loss_starts_a_trace_and_all_chains_go_away_afterwards() {
    use crate::nft::{Hook, HookPoint};

    let spans = [HookPoint::Input, HookPoint::Forward].map(|point| Span::around(Hook::filter(point, 0)));
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let state = |schedule: &mut Schedule, seconds| {
        let watch = schedule.watch(at(seconds), spans.to_vec());
        (watch.spans.len(), watch.trace_ends)
    };
    let mut schedule = Schedule::default();

    assert_eq!(state(&mut schedule, 0), (0, None));
    schedule.on_suspicion(at(0), spans[0]);
    assert_eq!(state(&mut schedule, 0), (1, None));

    schedule.on_loss(at(1), spans[0]);
    assert_eq!(state(&mut schedule, 1), (2, Some(at(21))));
    schedule.on_explained(at(2));
    schedule.on_explained(at(6));
    assert_eq!(state(&mut schedule, 6), (2, Some(at(7))));
    schedule.on_loss(at(8), spans[0]);
    assert_eq!(state(&mut schedule, 8), (2, Some(at(13))));

    assert_eq!(state(&mut schedule, 23), (1, None));
    assert_eq!(state(&mut schedule, 28), (0, None));
}
