//! The main loop of the simulation. It takes the events of one run (a *schedule*) in the order of simulated time, lets the members process
//! them, and shows their output to the `Checker`. All times are in milliseconds.
//!
//! `faults`, `power` and `replicas` have the other methods of `Simulation`.

use std::{
    collections::{BTreeMap, VecDeque},
    path::Path,
};

use super::{
    checker::{CheckResult, Checker},
    disk::Image,
    events::{Event, Events},
    network::Network,
    process::{Answer, Input, Process, Request},
    rng::Rng,
    schedule::{InjectedBug, Schedule},
    state_machine::History,
    statistics::Statistics,
};
use crate::message::{GroupStatus, Outgoing, Payload};

/// Milliseconds of a tick on a correct clock.
pub(crate) const TICK: u64 = 100;

/// Milliseconds after which the transport reports the end of a snapshot.
const SNAPSHOT_REPORT_DELAY: u64 = 600;

/// One member, over all starts of its process.
pub(crate) struct Member {
    pub(crate) process: Option<Process>,
    /// The content of the disk, from which the next process starts.
    pub(super) image: Image,
    pub(super) starts: u64,
    /// The inputs that the member has not processed yet.
    pub(super) inbox: VecDeque<Input>,
    /// Until this time the member processes nothing, because it waits for its disk or is paused.
    pub(crate) busy_until: u64,
    pub(super) tick_due: u64,
    pub(crate) tick_length: u64,
    /// The time of its next `Event::Wake`, or `u64::MAX` if none is planned.
    pub(super) wakes_at: u64,
    /// Milliseconds of a sync.
    pub(crate) sync_time: u64,
    /// Its disk is lost, so it never starts again.
    pub(crate) lost: bool,
}

/// The connection of a replica to the member that it follows.
pub(crate) struct Session {
    /// Distinguishes it from earlier connections of the same replica.
    pub(super) number: u64,
    pub(super) source: u64,
    /// The last entry that the source has sent.
    pub(super) sent: u64,
    /// The last status of the raft group that the source has sent.
    pub(super) group: GroupStatus,
    /// When the last message arrives.
    pub(super) arrives_at: u64,
}

/// The state of a schedule that runs.
pub(crate) struct Simulation<'a> {
    pub(crate) schedule: Schedule,
    pub(crate) now: u64,
    pub(crate) rng: Rng,
    pub(crate) network: Network,
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) checker: Checker,
    pub(crate) faults_ended: bool,
    /// The result of the check of a read that an injected bug answered.
    pub(crate) injected_read: CheckResult,
    pub(crate) statistics: Statistics,
    /// A description of each step, if the caller wants to print it.
    pub(crate) trace_lines: Option<Vec<String>>,
    /// A hash over all events. Equal runs have equal digests.
    pub(crate) digest: u64,
    /// The connections of the replicas, by replica.
    pub(super) sessions: BTreeMap<u64, Session>,
    pub(super) sessions_started: u64,
    events: Events,
    /// The number of the last command.
    numbers: u64,
    pub(super) history: History,
    pub(super) folder: &'a Path,
}

impl<'a> Simulation<'a> {
    pub(crate) fn new(schedule: Schedule, folder: &'a Path, trace: bool) -> Simulation<'a> {
        let mut rng = Rng::for_simulation(schedule.seed);
        let history = History::default();
        Simulation {
            now: 0,
            network: Network::new(rng.fork()),
            members: BTreeMap::new(),
            checker: Checker::new(schedule.voters, history.clone()),
            faults_ended: false,
            injected_read: Ok(()),
            trace_lines: trace.then(Vec::new),
            digest: 0,
            statistics: Statistics::default(),
            sessions: BTreeMap::new(),
            sessions_started: 0,
            events: Events::default(),
            numbers: 0,
            history,
            folder,
            rng,
            schedule,
        }
    }

    /// Runs the whole schedule. After the last fault the cluster must recover.
    pub(crate) fn run(&mut self) -> CheckResult {
        for id in 1..=self.schedule.voters + self.schedule.joiners {
            self.add_member(id);
        }
        self.network.conditions = self.schedule.conditions;
        self.push_event(self.schedule.client_interval, Event::Client);
        self.push_event(self.schedule.fault_interval, Event::Fault);
        self.run_until(self.schedule.faults_end)?;
        self.end_faults()?;
        self.checker.count_answers(&mut self.statistics);
        self.statistics.restores = self.history.restores();
        self.statistics.followed = self.sessions_started;
        self.checker.check_end(self.statistics.quorums_lost == 0)
    }

    /// Handles all events up to this time.
    pub(crate) fn run_until(&mut self, end: u64) -> CheckResult {
        while let Some((at, event)) = self.events.pop_until(end) {
            self.now = self.now.max(at);
            self.handle(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn handle(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Arrive(id, input) => {
                self.arrive(id, *input);
                Ok(())
            }
            Event::Wake(id) => self.wake(id),
            Event::Exported(id, process) => self.exported(id, process),
            Event::Restart(id) => self.restart(id),
            Event::Client if self.faults_ended => Ok(()),
            Event::Client => {
                let pause = self.rng.between(1, 2 * self.schedule.client_interval);
                self.push_event(pause, Event::Client);
                self.send_client_request();
                self.injected_read.clone()
            }
            Event::Fault if self.faults_ended => Ok(()),
            Event::Fault => {
                let pause = self.rng.between(1, 2 * self.schedule.fault_interval);
                self.push_event(pause, Event::Fault);
                self.fault()
            }
        }
    }

    pub(super) fn push_event(&mut self, delay: u64, event: Event) {
        self.events.push(self.now + delay, event);
    }

    pub(crate) fn trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.trace_lines {
            lines.push(format!("{:>7} {}", self.now, line()));
        }
    }

    /// Adds a value to `digest`.
    fn mix(&mut self, value: u64) {
        self.digest = (self.digest ^ value).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(17);
    }

    /// The running members.
    pub(crate) fn running(&self) -> Vec<u64> {
        self.members.iter().filter(|(_, member)| member.process.is_some()).map(|(id, _)| *id).collect()
    }

    /// The member that leads the newest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let nodes =
            self.members.iter().filter_map(|(id, member)| Some((*id, &member.process.as_ref()?.core.node)));
        let leaders = nodes.filter(|(_, node)| node.is_leader());
        leaders.max_by_key(|(_, node)| node.term()).map(|(id, _)| id)
    }

    /// An input arrives at a member after `delay`.
    pub(super) fn arrive_later(&mut self, id: u64, delay: u64, input: Input) {
        self.push_event(delay, Event::Arrive(id, Box::new(input)));
    }

    /// Queues an input for a member, if the member runs.
    pub(crate) fn arrive(&mut self, id: u64, input: Input) {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.process.is_some()) else {
            return;
        };
        member.inbox.push_back(input);
        let at = member.busy_until.max(self.now);
        self.wake_at(id, at);
    }

    pub(super) fn wake_at(&mut self, id: u64, at: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if at < member.wakes_at {
            member.wakes_at = at;
            self.push_event(at - self.now, Event::Wake(id));
        }
    }

    /// Lets a member process its inputs, and a tick if it is due.
    fn wake(&mut self, id: u64) -> CheckResult {
        let now = self.now;
        let Some(member) = self.members.get_mut(&id).filter(|member| member.wakes_at == now) else {
            return Ok(());
        };
        member.wakes_at = u64::MAX;
        let Some(mut process) = member.process.take() else { return Ok(()) };
        if now < member.busy_until {
            let until = member.busy_until;
            member.process = Some(process);
            self.wake_at(id, until);
            return Ok(());
        }

        let tick = now >= member.tick_due;
        if tick {
            member.tick_due = now + member.tick_length;
        }

        let inputs = std::mem::take(&mut member.inbox);
        let (syncs, was_exporting) = (process.disk.syncs(), process.is_exporting());
        let result = process.run_once(inputs, tick);
        let member = self.members.get_mut(&id).expect("a member");
        member.busy_until = now + (process.disk.syncs() - syncs) * member.sync_time;

        let export = (process.is_exporting() && !was_exporting).then_some(member.starts);
        if let Some(starts) = export {
            let delay = self.rng.between(1, 500);
            self.push_event(delay, Event::Exported(id, starts));
        }
        self.deliver_output(id, process, result)
    }

    fn exported(&mut self, id: u64, starts: u64) -> CheckResult {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.starts == starts) else {
            return Ok(());
        };
        let Some(mut process) = member.process.take() else { return Ok(()) };
        let result = process.finish_export();
        self.deliver_output(id, process, result)
    }

    /// Sends the messages and answers of a member, and checks its state.
    pub(super) fn deliver_output(
        &mut self,
        id: u64,
        mut process: Process,
        result: CheckResult,
    ) -> CheckResult {
        for sent in process.take_sent() {
            if let Payload::Message(message) | Payload::Snapshot { message, .. } = &sent.payload {
                self.checker.check_message(message)?;
            }
            self.send(id, sent);
        }

        for (request_id, answer) in process.take_answers() {
            self.deliver_answer(request_id, id, &answer)?;
        }
        if process.disk.is_off() {
            return self.end_process(id, process);
        }

        result.map_err(|error| format!("member {id} stopped: {error}"))?;
        self.checker.check_process(&mut process)?;
        let status = process.status();
        self.mix(id ^ status.term << 8 ^ status.commit << 24 ^ status.last << 40 ^ self.now << 16);

        let member = self.members.get_mut(&id).expect("a member");
        member.process = Some(process);
        let next = member.tick_due.max(member.busy_until).max(self.now + 1);
        self.wake_at(id, next);
        self.follow_a_member(id);
        self.update_replicas(id)
    }

    pub(super) fn deliver_answer(&mut self, request_id: usize, id: u64, answer: &Answer) -> CheckResult {
        self.trace(|| format!("{id} answers {request_id}: {answer:?}"));
        let answer = match (self.schedule.bug, answer) {
            (Some(InjectedBug::UncertainIsDone), Answer::Unknown) => {
                Answer::Written(self.checker.likely_entry(request_id))
            }
            (Some(InjectedBug::UncertainIsRefused), Answer::Unknown) => {
                Answer::Refused("injected".to_owned())
            }
            (Some(InjectedBug::DroppedClients), Answer::Unknown) => return Ok(()),
            _ => answer.clone(),
        };
        self.checker.check_answer(request_id, &answer)
    }

    /// Sends a message over the network.
    fn send(&mut self, from: u64, Outgoing { to, payload }: Outgoing) {
        let mut arrivals = self.network.arrivals(from, to);
        if !matches!(payload, Payload::Message(_) | Payload::Status(_)) {
            // The transport may lose requests and answers, but never sends them twice.
            arrivals.truncate(1);
        }
        if self.schedule.bug == Some(InjectedBug::DuplicateProposal)
            && matches!(payload, Payload::Propose { .. })
        {
            arrivals.extend(arrivals.first().copied());
        }

        self.trace(|| format!("{from}>{to} {} {arrivals:?}", describe(&payload)));
        if matches!(payload, Payload::Snapshot { .. }) {
            let ok = !arrivals.is_empty();
            self.arrive_later(from, SNAPSHOT_REPORT_DELAY, Input::SnapshotSent { member: to, ok });
        } else if arrivals.is_empty() && self.rng.percent(30) {
            self.arrive_later(from, 1, Input::Unreachable { member: to });
        }

        for delay in arrivals {
            self.arrive_later(to, delay, Input::Step { from, payload: payload.clone() });
        }
    }

    /// The requests without an answer, by member.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (u64, Vec<usize>)> {
        let waiting = self.members.iter().map(|(id, member)| {
            let queued = member.inbox.iter().filter_map(Input::request_id);
            let waiting = member.process.iter().flat_map(Process::waiting);
            (*id, queued.chain(waiting).collect::<Vec<usize>>())
        });
        waiting.filter(|(_, requests)| !requests.is_empty())
    }

    /// A new number for a command.
    pub(crate) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Sends a client request to a member.
    pub(crate) fn send_request(&mut self, id: u64, request: Request) -> Option<usize> {
        self.members.get(&id)?.process.as_ref()?;
        let request_id = self.checker.add_request(id, request);
        self.trace(|| format!("{request_id}: {request:?} to {id}"));
        self.arrive(id, Input::Client { request_id, request });
        Some(request_id)
    }
}

/// Describes a message for the trace.
pub(super) fn describe(payload: &Payload) -> String {
    let (Payload::Message(message) | Payload::Snapshot { message, .. }) = payload else {
        return format!("{payload:?}");
    };
    let first = message.get_entries().first().map(|entry| (entry.index, entry.term));
    format!(
        "{:?} term {} index {} log term {} commit {} entries {first:?}+{}{}",
        message.get_msg_type(),
        message.term,
        message.index,
        message.log_term,
        message.commit,
        message.get_entries().len(),
        if message.reject { " rejected" } else { "" }
    )
}
