//! The part of `Simulation` that starts the process of a member, cuts its power, and starts it again from what its disk has kept.

use std::collections::VecDeque;

use super::{
    checker::CheckResult,
    disk::{Disk, Image},
    events::Event,
    process::{Answer, Process, data_dir_of},
    schedule::{InjectedBug, remove_vote},
    simulation::{Member, Simulation, TICK},
    state_machine::TestStateMachine,
};
use crate::config::Config;

impl Simulation<'_> {
    /// Adds a member. The initial voters form the cluster. Other members start without a raft configuration.
    pub(crate) fn add_member(&mut self, id: u64) {
        let tick_length = self.rng.between(TICK * 9 / 10, TICK * 11 / 10);
        self.members.insert(
            id,
            Member {
                process: None,
                image: Image::default(),
                starts: 0,
                inbox: VecDeque::new(),
                busy_until: 0,
                tick_due: 0,
                tick_length,
                wakes_at: u64::MAX,
                sync_time: self.schedule.sync_time,
                lost: false,
            },
        );
        let delay = self.rng.below(TICK);
        self.push_event(delay, Event::Restart(id));
    }

    /// Starts a member that does not run. The power may fail again during the start.
    pub(crate) fn restart(&mut self, id: u64) -> CheckResult {
        let is_cut = !self.faults_ended && self.rng.percent(self.schedule.cut_at_start);
        // The number of disk operations until the power fails again.
        let cut_in = is_cut.then(|| self.rng.below(60));
        let rng = self.rng.fork();
        let Some(member) =
            self.members.get_mut(&id).filter(|member| member.process.is_none() && !member.lost)
        else {
            return Ok(());
        };

        member.starts += 1;
        let data_dir = data_dir_of(self.folder, id, member.starts);
        let config = Config { node_id: id, data_dir, ..self.schedule.config.clone() };
        let disk = Disk::mount(&config.wal_dir(), &member.image, rng);
        if let Some(steps) = cut_in {
            disk.cut_in(steps);
        }
        if self.schedule.bug == Some(InjectedBug::EarlySync) {
            disk.sync_early();
        }

        let wrong_from = self.schedule.wrong_from(id);
        let state_machine = TestStateMachine::open(id, disk.clone(), self.history.clone(), wrong_from);
        let initial_voters: Vec<u64> = (1..=self.schedule.voters).collect();
        let initial_voters = if id <= self.schedule.voters { &initial_voters[..] } else { &[] };

        // The third argument is the incarnation, a number that is unique for each start of each member.
        let process = Process::start(&config, initial_voters, id << 32 | member.starts, disk, state_machine)
            .map_err(|error| format!("member {id} does not start: {error}"))?;

        member.tick_due = self.now + member.tick_length;
        member.busy_until = self.now;
        member.wakes_at = u64::MAX;
        self.trace(|| format!("{id} starts: {:?}", process.status()));
        self.deliver_output(id, process, Ok(()))
    }

    /// Cuts the power of a member between two inputs.
    pub(crate) fn cut_power(&mut self, id: u64) -> CheckResult {
        let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.take()) else {
            return Ok(());
        };
        process.disk.cut();
        self.deliver_output(id, process, Ok(()))
    }

    /// Ends a process whose power was cut. The next process starts with what the disk still contains.
    pub(super) fn end_process(&mut self, id: u64, process: Process) -> CheckResult {
        let image = process.disk.after_cut().unwrap_or_default();
        self.trace(|| format!("{id} is off"));
        self.statistics.power_cuts += 1;
        drop(process);
        self.end_sessions_of(id);
        self.disconnect_clients(id)?;
        let delay = self.rng.between(1, self.schedule.down_time);
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        member.image =
            if self.schedule.bug == Some(InjectedBug::ReusedId) { Image::default() } else { image };
        if self.schedule.bug == Some(InjectedBug::LostVote) {
            remove_vote(&mut member.image, &data_dir_of(self.folder, id, 0));
        }
        self.push_event(delay, Event::Restart(id));
        Ok(())
    }

    /// Answers the requests that a member did not process. Their clients see a broken connection.
    fn disconnect_clients(&mut self, id: u64) -> CheckResult {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        for input in std::mem::take(&mut member.inbox) {
            if let Some(request_id) = input.request_id() {
                self.deliver_answer(request_id, id, &Answer::Unknown)?;
            }
        }
        Ok(())
    }
}
