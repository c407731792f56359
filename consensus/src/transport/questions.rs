//! Sends a question to every node and collects the answers, on the connections that exist already. The application uses this to ask for
//! facts that only a host knows, such as its listeners. The content is opaque here.
//!
//! A member of the raft group asks the other members of the group, and each of them asks the replicas that follow it. The answers
//! return on the same connections.
//!
//! A question or its answer can be lost while a replica enters the group, because that replaces its connections. So a member that
//! connects after a question was sent is asked again, if the question is [`Delivery::Repeatable`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::{mpsc, watch},
    time::{interval, timeout},
};

use super::{
    options::NodeQuestion,
    peers::{Peer, Peers},
};
use crate::{
    message::{Answer, Payload, Question},
    panics::lock,
    status::Roles,
};

/// Sends, relays and collects the questions and answers of this node.
pub(crate) struct Questions {
    pub(crate) member: u64,
    pub(crate) peers: Arc<Peers>,
    pub(crate) roles: watch::Receiver<Roles>,
    /// Receives the questions to this node.
    pub(crate) asked: mpsc::Sender<NodeQuestion>,
    /// The questions for which this member collects answers.
    pub(crate) open: Mutex<BTreeMap<u64, mpsc::Sender<Answer>>>,
}

/// Whether a node may receive a question twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The question has an effect, so the answer to a repetition would be wrong.
    Once,
    /// The question only reads.
    Repeatable,
}

/// Answers that wait for the caller of a question. More nodes than this cannot be connected.
const ANSWERS_MAX: usize = 16_384;

/// How often this member looks for new connections while it waits for answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A question for which this member collects answers, until this is dropped.
struct OpenQuestion<'a> {
    id: u64,
    questions: &'a Questions,
}

impl Drop for OpenQuestion<'_> {
    fn drop(&mut self) {
        lock(&self.questions.open).remove(&self.id);
    }
}

impl Questions {
    /// Asks every node, and returns the answers by node. Ends when the nodes in `expected` have answered, or after the time limit.
    /// Only a member of the raft group can ask.
    pub(crate) async fn ask_all(
        self: &Arc<Questions>,
        content: Vec<u8>,
        delivery: Delivery,
        expected: &BTreeSet<u64>,
        time_limit: Duration,
    ) -> BTreeMap<u64, Vec<u8>> {
        let id = getrandom::u64().unwrap_or_default();
        let (sender, mut received) = mpsc::channel(ANSWERS_MAX);
        lock(&self.open).insert(id, sender);
        let _open = OpenQuestion { id, questions: self };

        let question = Question { id, asked_by: self.member, content };
        let mut connected = self.connected_members();
        for peer in self.other_members() {
            peer.push(Payload::Question(question.clone()));
        }
        self.receive(question.clone());

        let mut answers = BTreeMap::new();
        let mut missing = expected.clone();
        let mut check = interval(CHECK_INTERVAL);
        let collecting = async {
            while !missing.is_empty() {
                tokio::select! {
                    biased;
                    Some(Answer { node, content, .. }) = received.recv() => {
                        missing.remove(&node);
                        answers.entry(node).or_insert(content);
                    }
                    _ = check.tick(), if delivery == Delivery::Repeatable => {
                        self.repeat_on_new_connections(&question, &missing, &mut connected);
                    }
                    else => return,
                }
            }
        };

        // The caller finds out which answers are missing.
        let _ = timeout(time_limit, collecting).await;
        answers
    }

    /// Asks the `missing` members again that were not `connected` at the last check, but are now. Updates that set.
    fn repeat_on_new_connections(
        &self,
        question: &Question,
        missing: &BTreeSet<u64>,
        connected: &mut BTreeSet<u64>,
    ) {
        let earlier = std::mem::replace(connected, self.connected_members());

        for member in connected.difference(&earlier).filter(|member| missing.contains(member)) {
            if let Some(peer) = self.peers.get_or_add(*member) {
                peer.push(Payload::Question(question.clone()));
            }
        }
    }

    fn connected_members(&self) -> BTreeSet<u64> {
        self.other_members().filter(|peer| peer.is_connected_as_member()).map(|peer| peer.member).collect()
    }

    fn other_members(&self) -> impl Iterator<Item = Arc<Peer>> {
        let members = self.roles.borrow().group.clone();
        members.into_iter().filter_map(|member| self.peers.get_or_add(member))
    }

    /// Passes a question to this node, and to the replicas that follow it.
    pub(crate) fn receive(self: &Arc<Questions>, question: Question) {
        for peer in self.peers.all().iter().filter(|peer| peer.connections().follows) {
            peer.push(Payload::Question(question.clone()));
        }
        let Question { id, asked_by, content } = question;
        let questions = self.clone();
        let answer = move |content| {
            questions.pass_answer(Answer { question: id, asked_by, node: questions.member, content });
        };
        if self.asked.try_send(NodeQuestion { content, answer: Box::new(answer) }).is_err() {
            tracing::debug!("too many questions wait: question {id:016x} gets no answer");
        }
    }

    /// Passes an answer to the member that has asked.
    pub(crate) fn pass_answer(&self, answer: Answer) {
        if answer.asked_by == self.member {
            if let Some(question) = lock(&self.open).get(&answer.question) {
                // An error means that the time limit has ended.
                let _ = question.try_send(answer);
            }
            return;
        }

        // A new learner has no source, and can be asked before it knows that it is in the group.
        let next = self.roles.borrow().source.unwrap_or(answer.asked_by);
        if let Some(peer) = self.peers.get_or_add(next) {
            peer.push(Payload::Answer(answer));
        }
    }
}
