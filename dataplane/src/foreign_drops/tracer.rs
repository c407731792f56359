//! Reads the traced packets, and asks the kernel for what their events lack: rules, names of interfaces, and DNAT.
//!
//! A *span* is a range of priorities at one hook in which other tables can drop packets. A *loss* means that its counters have seen more
//! packets enter than leave. A `Path` sums up the events of one packet, and its `Fate` says whether it has passed or was dropped.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::packet::LOOPBACK;
use appliance_resources::packet::live_trace::Flow;
use tokio::time::Instant;

use crate::foreign_drops::first_packet::{Fate, FirstPacket};
use crate::foreign_drops::follower::{PacketFollower, Path};
use crate::foreign_drops::rules::{ORIGINALS, set_name};
use crate::foreign_drops::span::Span;
use crate::foreign_drops::survey::{DropKind, Survey};
use crate::nft::Family;
use crate::nft::netlink::Netlink;
use crate::nft::netlink::members::Translation;
use crate::nft::netlink::other_rule::OtherRule;
use crate::nft::netlink::other_rules::{OtherRules, Place};
use crate::nft::netlink::trace::TraceSocket;

/// A packet that vanishes in a span counts as dropped only if the span's counters have shown a loss within this time.
const LOSS_AGE_MAX: Duration = Duration::from_secs(3);
/// The ICMP types of a ping, in IPv4 and IPv6. The other messages open no connection.
const ECHO_REQUESTS: [u8; 2] = [8, 128];

/// The reader for as long as the table has the rules of a trace.
pub(super) struct Tracer {
    table: String,
    socket: TraceSocket,
    follower: PacketFollower,
    last_loss: BTreeMap<Span, Instant>,
}

impl Tracer {
    /// Listens in the network namespace of the calling thread.
    pub(super) fn open(table: &str, spans: &[Span]) -> io::Result<Tracer> {
        Ok(Tracer {
            table: table.to_owned(),
            socket: TraceSocket::open()?,
            follower: PacketFollower::new(table, spans),
            last_loss: BTreeMap::new(),
        })
    }

    pub(super) fn on_loss(&mut self, now: Instant, span: Span) {
        self.last_loss.insert(span, now);
    }

    /// The packets that have ended since the last call. Those with an uncertain end are left out.
    pub(super) fn read(&mut self, own: &Netlink, others: &OtherRules, survey: &Survey) -> Vec<FirstPacket> {
        let (events, has_lost_events) = self.socket.read();
        let paths = self.follower.on_batch(&events, has_lost_events);

        let mut translations = Vec::new();
        if paths.iter().any(|path| path.was_translated) {
            for family in Family::ALL {
                translations
                    .extend(own.translations(&self.table, &set_name(ORIGINALS, family)).unwrap_or_default());
            }
        }

        let packet = |path: &Path| {
            let fate = match &path.dropped_by {
                Some(place) => dropped(place, &path.jumps, others, survey)?,
                None => self.fate_without_drop(path)?,
            };
            self.packet(path, fate, &translations)
        };
        paths.iter().filter_map(packet).collect()
    }

    /// The fate of a packet for which no event shows a drop. iptables-legacy causes no events, so a packet that vanishes in its span
    /// counts as dropped by it.
    fn fate_without_drop(&self, path: &Path) -> Option<Fate> {
        if path.has_left {
            // Such a packet arrives again, with another id.
            let is_looping = path.leaving.is_some_and(|index| self.socket.interface(index) == LOOPBACK);
            return (!is_looping).then_some(Fate::Passed);
        }

        let span = path.span?;
        let is_dropped = span.has_legacy && self.last_loss.get(&span)?.elapsed() < LOSS_AGE_MAX;
        is_dropped.then(|| Fate::Dropped { by: ForeignDrop::default(), is_ban: false })
    }

    /// Describes a packet with its header before DNAT. `None` if it opens no connection, or if a part of its path is not known.
    fn packet(&self, path: &Path, fate: Fate, translations: &[Translation]) -> Option<FirstPacket> {
        let first = path.first?;
        if first.icmp_type.is_some_and(|kind| !ECHO_REQUESTS.contains(&kind)) {
            return None;
        }

        let flow = if path.was_translated { original(first, translations)? } else { first };
        let destination = path.last?.destination;
        Some(FirstPacket {
            flow,
            translated: (destination != flow.destination).then_some(Flow { destination, ..flow }),
            arriving: path.arriving.map(|index| self.socket.interface(index)),
            leaving: path.leaving.map(|index| self.socket.interface(index)),
            hook: path.span?.point,
            fate,
        })
    }
}

/// Describes the rule or the policy that has dropped a packet. `None` if the rule was deleted meanwhile.
fn dropped(place: &Place, jumps: &[Place], others: &OtherRules, survey: &Survey) -> Option<Fate> {
    let read = |place| others.rule(place).ok().flatten();
    let rule = if place.handle.is_some() { Some(read(place)?) } else { None };
    let program = survey.program(place, rule.as_ref());

    let bans = |rule: &OtherRule| DropKind::of(&place.table, rule) == DropKind::Ban;
    let is_ban = rule.as_ref().is_some_and(bans) || jumps.iter().filter_map(read).any(|jump| bans(&jump));
    let by = ForeignDrop {
        table: place.table.clone(),
        chain: place.chain.clone(),
        handle: place.handle,
        comment: rule.map(|rule| rule.comment).unwrap_or_default(),
        program: program.map(str::to_owned),
    };
    Some(Fate::Dropped { by, is_ban })
}

/// The header before DNAT, from the destinations that our rules have recorded. `None` unless exactly one record fits.
fn original(flow: Flow, translations: &[Translation]) -> Option<Flow> {
    let mut fitting = translations
        .iter()
        .filter(|known| known.source == flow.source && known.port == flow.destination.port());
    let destination = fitting.next()?.original;

    fitting.next().is_none().then_some(Flow { destination, ..flow })
}
