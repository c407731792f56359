//! Checks the guarantees of Raft during a simulated run: one leader for each term, equal committed entries on all members, no stale reads,
//! and no lost writes.
//!
//! `Simulation` passes every raft message, every answer to a client and the state of each member to the `Checker`. Members, terms and log
//! indexes are plain `u64`s, and each write is identified by a unique *number*.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use protobuf::Message as _;
use raft::{
    GetEntriesContext, Storage as _,
    eraftpb::{Entry, Message, MessageType},
};

use super::{
    membership_model::Members,
    process::{Answer, Process, Request},
    state_machine::History,
    statistics::Statistics,
};
use crate::{
    message::{LeaderRequest, MemberChange},
    state_machine::StateMachine as _,
    status::Status,
};

/// A request, its answer, and what was known when it was sent.
struct SentRequest {
    request: Request,
    member: u64,
    /// The highest log index that any client had seen in an answer when this request was sent.
    newest_known: u64,
    /// The length of `Checker::members` when this request was sent.
    configurations: usize,
    answer: Option<Answer>,
}

/// What the members have sent, committed and answered so far. Nothing later may contradict it.
pub(crate) struct Checker {
    history: History,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// By member and term: the candidate for which the member voted.
    votes: BTreeMap<(u64, u64), u64>,
    /// The newest term of each member.
    terms: BTreeMap<u64, u64>,
    /// By index and term: the term of the previous entry, and the fingerprint of this one.
    entries: HashMap<(u64, u64), (u64, u64)>,
    /// By index: the term and the fingerprint of each committed entry.
    committed: BTreeMap<u64, (u64, u64)>,
    /// Each configuration so far, with the index of the entry that created it, in ascending order.
    members: Vec<(u64, Members)>,
    /// The last entry whose changes are in `members`.
    checked: u64,
    /// Committed entries after `checked`.
    unchecked: BTreeMap<u64, Entry>,
    requests: Vec<SentRequest>,
    /// The numbers of the refused writes.
    refused: BTreeSet<u64>,
    /// By number: the log index of each acknowledged write.
    acknowledged: BTreeMap<u64, u64>,
    /// The highest log index in any answer.
    newest_known: u64,
}

/// An error describes the broken guarantee.
pub(crate) type CheckResult = Result<(), String>;

impl Checker {
    pub(crate) fn new(voters: u64, history: History) -> Checker {
        let initial_voters: Vec<u64> = (1..=voters).collect();
        Checker {
            history,
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            terms: BTreeMap::new(),
            entries: HashMap::new(),
            committed: BTreeMap::new(),
            members: vec![(1, Members::with_voters(&initial_voters))],
            unchecked: BTreeMap::new(),
            checked: 1,
            requests: Vec::new(),
            refused: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
            newest_known: 0,
        }
    }

    /// Adds a client request, and returns its number.
    pub(crate) fn add_request(&mut self, member: u64, request: Request) -> usize {
        self.requests.push(SentRequest {
            request,
            member,
            newest_known: self.newest_known,
            configurations: self.members.len(),
            answer: None,
        });
        self.requests.len() - 1
    }

    /// Whether a request has an answer.
    pub(crate) fn is_answered(&self, request_id: usize) -> bool {
        self.requests[request_id].answer.is_some()
    }

    pub(crate) fn is_acknowledged(&self, number: u64) -> bool {
        self.acknowledged.contains_key(&number)
    }

    /// A plausible log index for a write whose result is unknown. The injected bug `UncertainIsDone` answers with it.
    pub(crate) fn likely_entry(&self, request_id: usize) -> u64 {
        let known = match self.requests[request_id].request {
            Request::Write(number) => self.history.index_of(number),
            _ => None,
        };
        known.unwrap_or(self.newest_known + 1)
    }

    /// The members according to the committed log.
    pub(crate) fn members(&self) -> &Members {
        &self.members.last().expect("the first members").1
    }

    fn members_at(&self, index: u64) -> &Members {
        let at = self.members.partition_point(|(from, _)| *from <= index);
        &self.members[at.max(1) - 1].1
    }

    /// Checks the answer to a client against the earlier answers and the applied commands.
    pub(crate) fn check_answer(&mut self, request_id: usize, answer: &Answer) -> CheckResult {
        let SentRequest { request, member, newest_known, answer: before, .. } =
            &mut self.requests[request_id];
        let (request, member, newest_known) = (*request, *member, *newest_known);
        if before.replace(answer.clone()).is_some() {
            return Err(format!("{request:?} at member {member} was answered twice, at last {answer:?}"));
        }

        match (request, answer) {
            (_, Answer::Dropped) => Err(format!("member {member} dropped the request {request:?}")),
            (Request::Write(number), Answer::Written(index)) => {
                self.check_written(number, *index, newest_known)
            }
            (Request::Write(number), Answer::Refused(_)) => {
                self.refused.insert(number);
                self.check_refused(number)
            }
            (Request::Read, Answer::ReadAt(index)) => {
                self.newest_known = self.newest_known.max(*index);
                if *index < newest_known {
                    return Err(format!(
                        "member {member} served a read at entry {index}, though entry {newest_known} was known when it began"
                    ));
                }
                Ok(())
            }
            // The new leader itself may answer before any other message shows its term.
            (Request::Leader(LeaderRequest::Transfer(_)), Answer::Done(Some(leader)))
                if *leader != member && !self.leaders.values().any(|id| id == leader) =>
            {
                Err(format!("member {member} answered that {leader} leads, but it never did"))
            }
            _ => Ok(()),
        }
    }

    fn check_written(&mut self, number: u64, index: u64, newest_known: u64) -> CheckResult {
        self.acknowledged.insert(number, index);
        self.newest_known = self.newest_known.max(index);
        if index <= newest_known {
            return Err(format!(
                "command {number} was written at entry {index}, before entry {newest_known}, which was known when it began"
            ));
        }
        match self.history.index_of(number) {
            Some(applied) if applied == index => Ok(()),
            applied => {
                Err(format!("command {number} was acknowledged at entry {index}, applied at {applied:?}"))
            }
        }
    }

    /// Checks the changes of the members. A change that was answered as done must have been in force at some time since its request. A node
    /// whose addition was always refused must never have been a member.
    fn check_changes(&self) -> CheckResult {
        let mut may_be_members = self.members[0].1.all();
        for sent in &self.requests {
            let Request::Leader(LeaderRequest::Change(change)) = sent.request else { continue };
            let mut since = self.members[sent.configurations - 1..].iter().map(|(_, members)| members);
            if matches!(sent.answer, Some(Answer::Done(_))) && !since.any(|members| members.fulfil(change)) {
                return Err(format!(
                    "member {} answered that {change} was done, and it never was",
                    sent.member
                ));
            }
            if let MemberChange::AddLearner(new) | MemberChange::Reseed { new, .. } = change
                && !matches!(sent.answer, Some(Answer::Refused(_)))
            {
                may_be_members.insert(new);
            }
        }

        match self.all_members_ever().difference(&may_be_members).next() {
            Some(id) => Err(format!("{id} is a member, although every request to add it was refused")),
            None => Ok(()),
        }
    }

    /// Adds the answers to the statistics.
    pub(crate) fn count_answers(&self, statistics: &mut Statistics) {
        statistics.terms = self.leaders.len() as u64;
        statistics.changes = self.members.len() as u64 - 1;
        for sent in &self.requests {
            match (sent.request, &sent.answer) {
                (_, Some(Answer::Written(_))) => statistics.writes += 1,
                (_, Some(Answer::ReadAt(_))) => statistics.reads += 1,
                (Request::Leader(LeaderRequest::Transfer(_)), Some(Answer::Done(_))) => {
                    statistics.transfers += 1;
                }
                _ => {}
            }
        }
    }

    /// All current and former members.
    pub(crate) fn all_members_ever(&self) -> BTreeSet<u64> {
        self.members.iter().flat_map(|(_, members)| members.all()).collect()
    }

    fn check_refused(&self, number: u64) -> CheckResult {
        match self.history.index_of(number) {
            Some(index) => Err(format!("command {number} was refused, but applied at entry {index}")),
            None => Ok(()),
        }
    }

    /// Checks a sent raft message: a term has one leader, a member votes once in a term, and logs match.
    pub(crate) fn check_message(&mut self, message: &Message) -> CheckResult {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestVote, MsgRequestVoteResponse, MsgSnapshot};
        let (from, term) = (message.from, message.term);
        match message.get_msg_type() {
            MsgAppend | MsgHeartbeat | MsgSnapshot => {
                self.check_leader(from, term)?;
                self.check_entries(message)
            }
            MsgRequestVote => self.check_vote(from, term, from),
            MsgRequestVoteResponse if !message.reject => self.check_vote(from, term, message.to),
            _ => Ok(()),
        }
    }

    fn check_leader(&mut self, member: u64, term: u64) -> CheckResult {
        let leader = *self.leaders.entry(term).or_insert(member);
        if leader != member {
            return Err(format!("members {leader} and {member} both lead term {term}"));
        }
        Ok(())
    }

    fn check_vote(&mut self, member: u64, term: u64, candidate: u64) -> CheckResult {
        let voted = *self.votes.entry((member, term)).or_insert(candidate);
        if voted != candidate {
            return Err(format!("member {member} voted for {voted} and {candidate} in term {term}"));
        }
        Ok(())
    }

    /// Checks Raft's Log Matching property: entries with the same index and term are equal, and so are all entries before them.
    fn check_entries(&mut self, message: &Message) -> CheckResult {
        let mut before = message.log_term;
        for entry in message.get_entries() {
            let here = (before, fingerprint(entry));
            let known = *self.entries.entry((entry.index, entry.term)).or_insert(here);
            if known != here {
                return Err(format!("two entries {} of term {} differ", entry.index, entry.term));
            }
            before = entry.term;
        }
        Ok(())
    }

    /// Checks the state of a member after it has processed its inputs.
    pub(crate) fn check_process(&mut self, process: &mut Process) -> CheckResult {
        let status = process.status();
        let (member, term) = (status.node_id, status.term);
        if status.is_leader() {
            self.check_leader(member, term)?;
        }

        let newest = self.terms.entry(member).or_insert(term);
        if term < *newest {
            return Err(format!("member {member} returned from term {newest} to {term}"));
        }
        *newest = term;
        self.check_commit(process, &status)?;
        self.check_members(process, member)?;

        let state = process.core.machine.state();
        if state.applied < process.checked_applied {
            let before = process.checked_applied;
            return Err(format!("member {member} returned from entry {before} to {}", state.applied));
        }
        process.checked_applied = state.applied;

        match self.history.history_hash(state.applied) {
            Some(history_hash) if history_hash != state.history_hash => {
                Err(format!("member {member} has another state at entry {}", state.applied))
            }
            _ => self.history.violation().map_or(Ok(()), Err),
        }
    }

    /// Checks that the newly committed entries of a member equal those that other members have committed.
    fn check_commit(&mut self, process: &mut Process, status: &Status) -> CheckResult {
        let log = process.core.node.log();
        let from = (process.checked_commit + 1).max(status.first);
        if status.commit < from {
            return Ok(());
        }

        let entries = log
            .entries(from, status.commit + 1, None, GetEntriesContext::empty(false))
            .map_err(|error| format!("member {} cannot read what it committed: {error}", status.node_id))?;
        process.checked_commit = status.commit;

        for entry in entries {
            let here = (entry.term, fingerprint(&entry));
            let known = *self.committed.entry(entry.index).or_insert(here);
            if known != here {
                return Err(format!(
                    "two entries {} were committed: one of term {}, another of term {} by member {}",
                    entry.index, known.0, here.0, status.node_id
                ));
            }
            if entry.index > self.checked {
                self.unchecked.insert(entry.index, entry);
            }
        }
        self.apply_member_changes()
    }

    /// Applies the changes of the members in the order of the log.
    fn apply_member_changes(&mut self) -> CheckResult {
        while let Some(entry) = self.unchecked.remove(&(self.checked + 1)) {
            self.checked += 1;
            let (before, after) = (self.members(), self.members().after(&entry));
            if *before == after {
                continue;
            }
            if let Some((one, other)) = before.disjoint_quorums(&after) {
                return Err(format!("after entry {}, both {one:?} and {other:?} are a quorum", self.checked));
            }
            self.members.push((self.checked, after));
        }
        Ok(())
    }

    /// Compares raft's configuration on a member with the model, as of the member's last applied entry.
    fn check_members(&self, process: &Process, member: u64) -> CheckResult {
        let applied = process.core.machine.applied_index();
        if applied == 0 || applied > self.checked {
            return Ok(());
        }
        let conf = process.core.node.log().initial_state().map_err(|error| error.to_string())?.conf_state;
        let members = self.members_at(applied);
        if !members.equals(&conf) {
            return Err(format!(
                "member {member} has {conf:?} at entry {applied}, and the log says {members:?}"
            ));
        }
        Ok(())
    }

    /// Checks at the end that acknowledged writes exist and refused ones do not. If `works` says that the cluster still has a quorum, every
    /// request must also have an answer.
    pub(crate) fn check_end(&self, works: bool) -> CheckResult {
        for (number, index) in &self.acknowledged {
            if self.history.index_of(*number) != Some(*index) {
                return Err(format!("command {number}, acknowledged at entry {index}, is lost"));
            }
        }
        if let Some(sent) = self.requests.iter().find(|sent| works && sent.answer.is_none()) {
            return Err(format!("{:?} at member {} was never answered", sent.request, sent.member));
        }
        self.check_changes()?;
        self.refused.iter().try_for_each(|number| self.check_refused(*number))
    }
}

/// A checksum and the length of an entry.
fn fingerprint(entry: &Entry) -> u64 {
    let bytes = entry.write_to_bytes().expect("an entry in memory");
    u64::from(crc32fast::hash(&bytes)) << 32 | bytes.len() as u64
}
