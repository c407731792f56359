//! Collects the events of the kernel by packet, from the rule that sets `nftrace` to a drop or to the last hook.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use appliance_resources::packet::live_trace::{Flow, Recording, TracedPacket};
use appliance_resources::rule::verdict::Verdict;
use tokio::time::Instant;

use crate::live_trace::rules::{ARRIVED, DELIVERED, ESTABLISHED, LOOPBACK, PREFIX, SENT, START};
use crate::live_trace::steps::{Enforced, Steps};
use crate::nft::netlink::trace::{TraceEvent, TraceSocket, TracedVerdict};
use crate::nft::ruleset::WATCH;

/// Different packets in a recording.
const PACKETS_MAX: usize = 32;
/// Packets whose last event has not arrived.
const OPEN_MAX: usize = 256;
/// After this time, a packet without a last event has ended outside of nftables.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Records the traced packets of one network namespace.
pub struct Recorder {
    socket: TraceSocket,
    /// Our table with its family.
    table: String,
    open: BTreeMap<u32, OpenPacket>,
    /// The last header in any event, with the id of its packet. The event of our chain `live/start` has no header if another program
    /// has already started to trace the packet.
    last_header: Option<(u32, Flow)>,
    recording: Recording,
}

/// A traced packet whose last event has not arrived yet.
struct OpenPacket {
    since: Instant,
    revision: u64,
    first: Flow,
    /// The header in the last event, after NAT.
    last: Flow,
    arriving: Option<u32>,
    leaving: Option<u32>,
    /// Whether it has left through `lo`. It then arrives at this host again, with another id.
    is_looping: bool,
    steps: Steps,
}

impl Recorder {
    /// Listens in the network namespace of the calling thread. `table` is our table.
    pub fn open(table: &str) -> io::Result<Recorder> {
        let (socket, table) = (TraceSocket::open()?, format!("inet {table}"));
        Ok(Recorder {
            socket,
            table,
            open: BTreeMap::new(),
            last_header: None,
            recording: Recording::default(),
        })
    }

    /// Reads the events that have arrived, without waiting. Call it before the rules change: an event has only the handle of its rule.
    pub fn read(&mut self, enforced: &Enforced) {
        let now = Instant::now();
        let (events, lost) = self.socket.read();
        events.iter().for_each(|event| self.on_event(event, enforced));
        if lost {
            self.open.clear();
            self.recording.incomplete = true;
        }

        let old = self.open.iter().filter(|(_, packet)| packet.since + OPEN_TIMEOUT < now);
        for id in old.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.finish(id, None);
        }
    }

    /// The packets that have ended.
    pub fn recording(&self) -> &Recording {
        &self.recording
    }

    fn on_event(&mut self, event: &TraceEvent, enforced: &Enforced) {
        if let Some(flow) = event.flow {
            self.last_header = Some((event.id, flow));
        }

        let own_chain = (event.table() == self.table).then_some(event.chain.as_str());
        match own_chain {
            Some(START) if event.handle.is_some() => self.begin(event, enforced.revision),
            Some(ARRIVED) => self.continue_looping(event),
            _ => {}
        }

        // Other programs can trace packets, too.
        let Some(packet) = self.open.get_mut(&event.id) else { return };
        packet.last = event.flow.unwrap_or(packet.last);
        packet.arriving = packet.arriving.or(event.arriving);
        packet.leaving = event.leaving.or(packet.leaving);
        match own_chain {
            Some(ESTABLISHED) => {
                self.open.remove(&event.id);
                self.recording.established += 1;
            }
            Some(SENT) if packet.leaving.is_some_and(|index| self.socket.interface(index) == LOOPBACK) => {
                packet.is_looping = true;
            }
            Some(SENT | DELIVERED) => self.finish(event.id, Some(Verdict::Allow)),
            Some(chain) if chain.starts_with(PREFIX) || chain.starts_with(WATCH) => {}
            Some(_) => packet.steps.add_own(event, enforced, || self.socket.comment(event)),
            None => packet.steps.add_other(event, || self.socket.comment(event)),
        }

        if event.outcome == TracedVerdict::Drop {
            self.finish(event.id, Some(Verdict::Deny));
        }
    }

    /// Starts to record a packet. Its id can be that of an earlier packet, which has then ended.
    fn begin(&mut self, event: &TraceEvent, revision: u64) {
        self.finish(event.id, None);

        let has_room = self.open.len() < OPEN_MAX;
        let flow = match self.last_header {
            Some((id, flow)) if id == event.id && has_room => flow,
            _ => {
                self.recording.incomplete = true;
                return;
            }
        };
        let packet = OpenPacket {
            since: Instant::now(),
            revision,
            first: flow,
            last: flow,
            arriving: None,
            leaving: None,
            is_looping: false,
            steps: Steps::default(),
        };
        self.open.insert(event.id, packet);
    }

    /// Gives a packet that has left through `lo` the id with which it arrives again.
    fn continue_looping(&mut self, event: &TraceEvent) {
        let found = self.open.iter().find(|(_, packet)| packet.is_looping && Some(packet.last) == event.flow);
        if let Some(packet) = found.map(|(id, _)| *id).and_then(|id| self.open.remove(&id)) {
            self.open.insert(event.id, OpenPacket { is_looping: false, ..packet });
        }
    }

    /// Adds a packet to the recording. `verdict` is `None` if the packet has ended outside of nftables.
    fn finish(&mut self, id: u32, verdict: Option<Verdict>) {
        let Some(open) = self.open.remove(&id) else { return };
        let mut packet = TracedPacket {
            count: 1,
            from: open.first.source.ip().to_string(),
            to: open.first.server(),
            dnat: (open.last.destination != open.first.destination).then(|| open.last.server()),
            interface: open.arriving.map(|index| self.socket.interface(index)),
            out_interface: open.leaving.map(|index| self.socket.interface(index)),
            revision: open.revision,
            trial: open.steps.met_trial,
            verdict,
            steps: open.steps.into_list(),
        };

        // Equal packets share one entry, which counts them. The count is copied so that the comparison ignores it.
        for known in &mut self.recording.packets {
            packet.count = known.count;
            if packet == *known {
                known.count += 1;
                return;
            }
        }

        if self.recording.packets.len() < PACKETS_MAX {
            self.recording.packets.push(TracedPacket { count: 1, ..packet });
        } else {
            self.recording.incomplete = true;
        }
    }
}
