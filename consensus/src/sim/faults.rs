//! The random events of a simulated run: client requests, and faults such as power cuts, partitions and lost disks. After the last fault,
//! `end_faults` checks that the cluster recovers.

use std::collections::BTreeSet;

use super::{
    checker::CheckResult,
    network::LinkConditions,
    process::{Answer, Input, Request},
    schedule::InjectedBug,
    simulation::{Simulation, TICK},
};
use crate::{
    message::{LeaderRequest, MemberChange},
    state_machine::StateMachine as _,
};

/// A planned power cut happens within this many steps of the disk.
const CUT_WITHIN: u64 = 80;

/// Upper limit for the members of one run, because the search for disjoint quorums tries all their subsets.
const MEMBERS_MAX: u64 = 9;

/// Election timeouts within which the cluster recovers after the last fault.
const RECOVERY_ELECTIONS: u64 = 30;

/// Election timeouts within which a recovered cluster accepts a write.
const WRITE_ELECTIONS: u64 = 2;

impl Simulation<'_> {
    /// Sends a read or a write to a member.
    pub(crate) fn send_client_request(&mut self) {
        let running = self.running();
        let leader = self.leader().filter(|_| self.rng.percent(60));
        let Some(id) = leader.or_else(|| self.rng.pick(&running)) else { return };
        if self.rng.percent(60) {
            let number = self.number();
            self.send_request(id, Request::Write(number));
        } else if self.schedule.bug == Some(InjectedBug::StaleRead) {
            let applied =
                self.members[&id].process.as_ref().map(|process| process.core.machine.applied_index());
            let request_id = self.checker.add_request(id, Request::Read);
            self.injected_read = self.checker.check_answer(request_id, &Answer::ReadAt(applied.unwrap_or(0)));
        } else {
            self.send_request(id, Request::Read);
        }
    }

    /// Causes a random fault.
    pub(crate) fn fault(&mut self) -> CheckResult {
        let running = self.running();
        let leader = self.leader().filter(|_| self.rng.percent(50));
        let Some(victim) = leader.or_else(|| self.rng.pick(&running)) else { return Ok(()) };
        if self.rng.percent(self.schedule.change_percent) {
            self.request_change(victim);
            return Ok(());
        }

        // The width of each range is the weight of its fault.
        match self.rng.below(90) {
            0..=24 => self.cut_soon(victim),
            25..=34 => {
                self.trace(|| format!("fault: power of {victim} is cut"));
                self.cut_power(victim)?;
            }
            35..=38 => {
                self.trace(|| "fault: power is cut everywhere".to_owned());
                running.into_iter().try_for_each(|id| self.cut_power(id))?;
            }
            39..=48 => self.pause(victim),
            49..=63 => {
                let ids: Vec<u64> = self.members.keys().copied().collect();
                let cut = self.network.partition(&ids, self.leader());
                self.trace(|| format!("fault: {cut}"));
            }
            64..=73 => {
                self.trace(|| "the links work again".to_owned());
                self.network.heal();
            }
            74..=78 => {
                self.network.conditions = LinkConditions::random(&mut self.rng);
                let conditions = self.network.conditions;
                self.trace(|| format!("fault: {conditions:?}"));
            }
            79..=84 => self.change_clock(victim),
            85..=86 => self.destroy_disk(victim)?,
            _ => self.stop(victim),
        }
        Ok(())
    }

    /// Plans a power cut for a random later step, so that it can hit the middle of a write.
    fn cut_soon(&mut self, victim: u64) {
        let steps = self.rng.below(CUT_WITHIN);
        self.trace(|| format!("fault: power of {victim} will be cut in {steps} steps"));
        if let Some(process) = &self.members[&victim].process {
            process.disk.cut_in(steps);
        }
    }

    /// Stops a member gracefully. It starts again later.
    fn stop(&mut self, victim: u64) {
        self.trace(|| format!("{victim} receives a request to stop"));
        self.arrive(victim, Input::Stop);
    }

    /// Freezes the process of a member for up to three seconds.
    fn pause(&mut self, victim: u64) {
        let pause = self.rng.pick(&[100, 1_000, 3_000]).unwrap_or(100);
        let until = self.now + self.rng.between(1, pause);
        self.trace(|| format!("fault: {victim} is stopped until {until}"));
        if let Some(member) = self.members.get_mut(&victim) {
            member.busy_until = member.busy_until.max(until);
        }
    }

    /// Changes the speed of a member's clock and of its disk.
    fn change_clock(&mut self, victim: u64) {
        let length = self.rng.pick(&[TICK / 3, TICK, TICK, TICK * 3]).unwrap_or(TICK);
        let sync_time = self.rng.pick(&[0, 5, 50, 500, 5_000]).unwrap_or(0);
        self.trace(|| format!("fault: {victim} ticks in {length}, syncs in {sync_time}"));
        if let Some(member) = self.members.get_mut(&victim) {
            (member.tick_length, member.sync_time) = (length, sync_time);
        }
    }

    /// Requests a change of the members or of the leader.
    fn request_change(&mut self, member: u64) {
        let members = self.checker.members().clone();
        let mut pick = |among: Vec<u64>| self.rng.pick(&among).unwrap_or(1);
        let any = pick(members.all().into_iter().collect());
        let voter = pick(members.voters.iter().copied().collect());
        let learner = pick(members.learners.iter().copied().collect());

        // A member that left the group keeps its log, so it can enter it again with the same id.
        let outside = self.members.iter().filter(|(id, member)| !member.lost && !members.all().contains(id));
        let mut outside: Vec<u64> = outside.map(|(id, _)| *id).collect();
        if outside.is_empty() && (self.members.len() as u64) < MEMBERS_MAX {
            outside.push(self.add_new_member());
        }

        let new = self.rng.pick(&outside).unwrap_or(any);
        let change = match self.rng.below(10) {
            0..=2 => MemberChange::AddLearner(new),
            3..=4 => MemberChange::Promote(if self.rng.percent(80) { learner } else { any }),
            5 => MemberChange::Demote(any),
            6 => MemberChange::Remove(any),
            7 => MemberChange::Replace { lost: voter, by: learner },
            8 => MemberChange::Reseed { old: any, new },
            _ => {
                let to = self.rng.percent(60).then_some(any);
                self.send_request(member, Request::Leader(LeaderRequest::Transfer(to)));
                return;
            }
        };
        self.send_request(member, Request::Leader(LeaderRequest::Change(change)));
    }

    /// Destroys the disk of a member, if the others still have a quorum.
    fn destroy_disk(&mut self, victim: u64) -> CheckResult {
        let members = self.checker.members();
        let mut remaining = members.all();
        remaining.retain(|id| *id != victim && !self.members[id].lost);
        if !members.is_quorum(&remaining) || self.members.len() as u64 >= MEMBERS_MAX {
            return Ok(());
        }
        self.trace(|| format!("fault: the disk of {victim} is gone"));
        self.cut_power(victim)?;
        if let Some(member) = self.members.get_mut(&victim) {
            member.lost = true;
        }
        self.statistics.lost_disks += 1;
        self.add_new_member();
        Ok(())
    }

    fn add_new_member(&mut self) -> u64 {
        let next = self.members.len() as u64 + 1;
        self.add_member(next);
        next
    }

    /// Ends all faults, and checks that all members start, reach the same state and answer requests.
    pub(crate) fn end_faults(&mut self) -> CheckResult {
        self.trace(|| "the faults end".to_owned());
        self.faults_ended = true;
        self.network.heal();
        self.network.conditions = LinkConditions::GOOD;
        for member in self.members.values_mut() {
            member.busy_until = member.busy_until.min(self.now);
            (member.tick_length, member.sync_time) = (TICK, 0);
            if let Some(process) = &member.process {
                process.disk.cancel_cut();
            }
        }

        let ids: Vec<u64> = self.members.keys().copied().collect();
        for id in ids {
            // Its next wake may be far away, because its disk was slow.
            self.wake_at(id, self.now);
            self.restart(id)?;
        }

        loop {
            self.replace_lost()?;
            if self.statistics.quorums_lost > 0 {
                return Ok(());
            }
            let recovered = self.wait(RECOVERY_ELECTIONS, "the cluster did not recover", |simulation| {
                simulation.difference()
            });
            // A request from before may have added a member whose disk is lost. Then the loop removes that member too.
            if recovered.is_ok() || !self.checker.members().all().iter().any(|id| self.members[id].lost) {
                recovered?;
                return self.check_service();
            }
        }
    }

    /// Removes lost members, as an operator does.
    fn replace_lost(&mut self) -> CheckResult {
        let end = self.now + RECOVERY_ELECTIONS * u64::from(self.schedule.config.election_ticks) * TICK;
        loop {
            let members = self.checker.members();
            let (lost, remaining): (BTreeSet<u64>, BTreeSet<u64>) =
                members.all().into_iter().partition(|id| self.members[id].lost);
            let Some(removed) = lost.first().copied() else { return Ok(()) };
            if !members.is_quorum(&remaining) {
                self.statistics.quorums_lost += 1;
                return Ok(());
            }
            if self.now >= end {
                return Err(format!("{removed} is lost and cannot be removed: {members:?}"));
            }
            if let Some(leader) = self.leader() {
                self.send_request(
                    leader,
                    Request::Leader(LeaderRequest::Change(MemberChange::Remove(removed))),
                );
            }
            self.run_until(self.now + 5 * TICK)?;
        }
    }

    /// Runs the simulation until `problem` returns `None`. After `elections` election timeouts, it fails with a text that begins with
    /// `awaited`.
    fn wait(
        &mut self,
        elections: u64,
        awaited: &str,
        problem: impl Fn(&mut Self) -> Option<String>,
    ) -> CheckResult {
        let end = self.now + elections * u64::from(self.schedule.config.election_ticks) * TICK;
        loop {
            match problem(self) {
                None => return Ok(()),
                Some(reason) if self.now >= end => return Err(format!("{awaited}: {reason}")),
                Some(_) => self.run_until(self.now + TICK)?,
            }
        }
    }

    /// Returns why the members are not in the same state.
    fn difference(&mut self) -> Option<String> {
        let members = self.checker.members().clone();
        let mut states = Vec::new();
        let mut leaders = Vec::new();
        if let Some((id, requests)) = self.waiting().next() {
            return Some(format!("clients of {id} wait: {requests:?}"));
        }

        for (id, member) in self.members.iter().filter(|(_, member)| !member.lost) {
            let running = member.process.as_ref().filter(|process| !process.core.membership.stopping);
            let Some(process) = running else { return Some(format!("{id} is down")) };
            let status = process.status();
            leaders.extend(status.is_leader().then_some(*id));
            states.push((*id, status.commit, status.applied, process.core.machine.state().history_hash));
        }

        if members.is_joint() || leaders.len() != 1 {
            return Some(format!("{members:?}, leaders {leaders:?}"));
        }

        let equal = states.iter().all(|(_, commit, applied, history_hash)| {
            commit == applied && (*commit, *history_hash) == (states[0].1, states[0].3)
        });
        (!equal).then(|| format!("{members:?}, states {states:x?}"))
    }

    /// Checks that the cluster accepts a write, and that every node then answers a read.
    fn check_service(&mut self) -> CheckResult {
        let Some(leader) = self.leader() else { return Err("no leader".to_owned()) };
        let number = self.number();
        let request_id = self.send_request(leader, Request::Write(number));
        self.wait(WRITE_ELECTIONS, "a write", |simulation| simulation.missing_answer(request_id))?;
        if !self.checker.is_acknowledged(number) {
            return Err("a recovered cluster refused a write".to_owned());
        }
        let reads: Vec<Option<usize>> =
            self.running().into_iter().map(|id| self.send_request(id, Request::Read)).collect();
        for read in reads {
            self.wait(WRITE_ELECTIONS, "a read", |simulation| simulation.missing_answer(read))?;
        }
        self.wait(WRITE_ELECTIONS, "after the last write", |simulation| simulation.difference())
    }

    fn missing_answer(&mut self, request_id: Option<usize>) -> Option<String> {
        match request_id {
            Some(request_id) if self.checker.is_answered(request_id) => None,
            Some(request_id) => Some(format!("request {request_id} has no answer")),
            None => Some("no member to send it to".to_owned()),
        }
    }
}
