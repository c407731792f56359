//! Follows each traced packet from the span in which it was sampled to its end, by collecting its trace events.
//!
//! A *span* is a range of priorities at one hook in which other tables can drop packets, such as -1 to 1 around the chain INPUT of
//! iptables. Our chains `BEFORE` and `ENTERED` are at its beginning, `START` begins a trace there, and `LEFT` is at its end.
//!
//! No event says that a packet has passed everything. So a packet ends with a drop, or when it has no event in a whole *batch*: the
//! events of one read from the socket.

use std::collections::BTreeMap;

use appliance_resources::compact::CollectMap;
use appliance_resources::packet::live_trace::Flow;

use crate::foreign_drops::rules::{BEFORE, ENTERED, LEFT, START, TRANSLATED};
use crate::foreign_drops::span::Span;
use crate::nft::netlink::other_rules::Place;
use crate::nft::netlink::trace::{TraceEvent, TracedVerdict};

/// Upper limit for the packets that have not ended, and for those that one batch returns. Another program may trace all packets.
const PACKETS_MAX: usize = 1_024;
/// The index of the interface `lo`, which is the same in each network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// The packets that have not ended.
pub(super) struct PacketFollower {
    /// Our table with its family.
    table: String,
    /// The span and the purpose of our chains, by name.
    chains: BTreeMap<String, (Span, &'static str)>,
    /// The packets that have not ended, by the id in their events.
    open: BTreeMap<u32, Path>,
    ended: Vec<Path>,
}

/// What the events say about one packet.
#[derive(Debug, Default)]
pub(super) struct Path {
    /// The header in the first span.
    pub(super) first: Option<Flow>,
    /// Whether that header is the result of DNAT.
    pub(super) was_translated: bool,
    /// The header in the last event.
    pub(super) last: Option<Flow>,
    pub(super) arriving: Option<u32>,
    pub(super) leaving: Option<u32>,
    /// The last span that it has entered.
    pub(super) span: Option<Span>,
    /// Whether it has reached the end of that span.
    pub(super) has_left: bool,
    pub(super) dropped_by: Option<Place>,
    /// The rules of another table that have led to the current chain.
    pub(super) jumps: Vec<Place>,
    /// Whether the current batch has an event of it.
    is_in_batch: bool,
}

impl PacketFollower {
    pub(super) fn new(table: &str, spans: &[Span]) -> PacketFollower {
        let chains = |span: &Span| {
            [BEFORE, START, ENTERED, LEFT].map(|purpose| (span.chain(purpose), (*span, purpose)))
        };
        PacketFollower {
            table: format!("inet {table}"),
            chains: spans.iter().flat_map(chains).collect_map(),
            open: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    /// Returns the packets that have ended. If events were lost, a missing one proves nothing, so only drops count.
    pub(super) fn on_batch(&mut self, events: &[TraceEvent], has_lost: bool) -> Vec<Path> {
        for event in events {
            self.on_event(event);
        }

        if has_lost {
            self.open.clear();
            self.ended.retain(|path| path.dropped_by.is_some());
        }
        for id in Vec::from_iter(self.open.keys().copied()) {
            let Some(path) = self.open.get_mut(&id) else { continue };
            if path.is_in_batch {
                path.is_in_batch = false;
            } else {
                self.finish(id);
            }
        }
        std::mem::take(&mut self.ended)
    }

    fn on_event(&mut self, event: &TraceEvent) {
        let is_own = event.table() == self.table;
        let role = if is_own { self.chains.get(&event.chain).copied() } else { None };

        // The kernel reuses ids. An event belongs to a later packet if it starts a trace, or if it enters a span again.
        let last_span = self.open.get(&event.id).and_then(|path| path.span);
        let enters_again = matches!(role, Some((span, BEFORE)) if Some(span) <= last_span);
        let is_first_event = matches!(role, Some((_, START))) && event.flow.is_some();
        if enters_again || is_first_event {
            self.finish(event.id);
        }
        if self.open.len() == PACKETS_MAX && !self.open.contains_key(&event.id) {
            return;
        }

        let path = self.open.entry(event.id).or_default();
        path.is_in_batch = true;
        path.last = event.flow.or(path.last);
        path.arriving = path.arriving.or(event.arriving);
        path.leaving = event.leaving.or(path.leaving);

        match (role, &event.outcome) {
            (Some((span, START)), TracedVerdict::Accept) => path.enter(span),
            (Some((span, ENTERED)), TracedVerdict::Accept) if path.may_be_chosen() => path.enter(span),
            (Some((_, LEFT)), TracedVerdict::Accept) => path.has_left = true,
            (_, TracedVerdict::Drop) if !is_own => {
                path.follow_jumps(event);
                path.dropped_by = Some(place(event));
                self.finish(event.id);
            }
            // The packet is of no interest if it opens no connection, if our table drops it, or if a program decides about it.
            (Some((_, BEFORE)), TracedVerdict::Accept) | (_, TracedVerdict::Drop | TracedVerdict::Taken) => {
                self.open.remove(&event.id);
            }
            _ if !is_own => path.follow_jumps(event),
            _ => {
                let is_rule_for_dnat = event.chain == TRANSLATED && event.handle.is_some();
                path.was_translated |= is_rule_for_dnat && path.span.is_none();
            }
        }
    }

    /// Ends a packet. It is returned only if it has entered a span.
    fn finish(&mut self, id: u32) {
        if let Some(path) = self.open.remove(&id)
            && path.span.is_some()
            && self.ended.len() < PACKETS_MAX
        {
            self.ended.push(path);
        }
    }
}

impl Path {
    /// Whether our own rules can have started the trace of this packet, and not those of another program. A packet that arrives at `lo`
    /// had another id when its trace started.
    fn may_be_chosen(&self) -> bool {
        self.span.is_some() || self.arriving == Some(LOOPBACK_INDEX)
    }

    fn enter(&mut self, span: Span) {
        self.first = self.first.or(self.last);
        self.span = Some(span);
        self.has_left = false;
    }

    /// Keeps `jumps` equal to the call stack of the other table's chains.
    fn follow_jumps(&mut self, event: &TraceEvent) {
        if let Some(returned_to) = self.jumps.iter().position(|jump| jump.chain == event.chain) {
            self.jumps.truncate(returned_to);
        }
        match event.outcome {
            TracedVerdict::Enter(_) => self.jumps.push(place(event)),
            TracedVerdict::Accept => self.jumps.clear(),
            _ => {}
        }
    }
}

fn place(event: &TraceEvent) -> Place {
    Place { table: event.table(), chain: event.chain.clone(), handle: event.handle }
}

#[cfg(test)]
mod tests {
    use appliance_host::nf_tables::INET;

    use super::*;
    use crate::nft::{Hook, HookPoint};

    fn span() -> Span {
        Span::around(Hook::filter(HookPoint::Input, 0))
    }

    fn event(table: &str, chain: &str, outcome: TracedVerdict) -> TraceEvent {
        TraceEvent {
            id: 1,
            family: INET,
            table: table.to_owned(),
            chain: chain.to_owned(),
            handle: Some(1),
            outcome,
            flow: None,
            arriving: None,
            leaving: None,
        }
    }

    fn accepted_in(purpose: &str) -> TraceEvent {
        event("own", &span().chain(purpose), TracedVerdict::Accept)
    }

    fn follow(events: &[TraceEvent], has_lost: bool) -> Vec<Path> {
        let mut follower = PacketFollower::new("own", &[span()]);
        let mut paths = follower.on_batch(events, has_lost);
        paths.extend(follower.on_batch(&[], false));
        paths
    }

    #[test]
    fn lost_events_a_queue_and_our_own_drop_are_no_foreign_drop() {
        assert_eq!(follow(&[accepted_in(START)], false).len(), 1);

        assert!(follow(&[accepted_in(START)], true).is_empty());
        assert!(follow(&[accepted_in(START), event("other", "in", TracedVerdict::Taken)], false).is_empty());
        assert!(follow(&[accepted_in(START), event("own", "denied", TracedVerdict::Drop)], false).is_empty());
    }

    #[test]
    fn drop_of_a_later_packet_with_the_same_id_does_not_count() {
        let drop = event("other", "in", TracedVerdict::Drop);
        let paths = follow(&[accepted_in(START), accepted_in(LEFT), accepted_in(BEFORE), drop], false);

        assert!(matches!(paths[..], [Path { has_left: true, dropped_by: None, .. }]));
    }

    #[test]
    fn jump_that_has_returned_has_not_led_to_the_drop() {
        for (dropping, jumps) in [("bans", 1), ("in", 0)] {
            let jump = event("other", "in", TracedVerdict::Enter("bans".to_owned()));
            let paths =
                follow(&[accepted_in(START), jump, event("other", dropping, TracedVerdict::Drop)], false);

            assert_eq!(paths[0].jumps.len(), jumps);
        }
    }
}
