//! A client that sends random requests, and records their outcomes.
//!
//! A client uses one node, or several in turn. If a node does not respond, the outcome is recorded as unknown. With
//! `retries`, the client repeats such a write on the next node with the same request id, and the write must be applied
//! only once.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::thread;

use serde_json::{Value, json};

use super::objects::{object, objects, version};
use super::{RETRY_PAUSE, Run};
use crate::api::Response;
use crate::history::operation::{Call, NEVER, Operation, Outcome, Version};
use crate::rng::Rng;
use crate::sets::{SETS, revision};

/// Maximum number of retries of a write without response.
const RETRIES: usize = 6;

pub(super) struct Client<'a> {
    run: &'a Run<'a>,
    pub(super) number: usize,
    pub(super) nodes: &'a [usize],
    rng: Rng,
    seen: BTreeMap<String, Version>,
}

/// The result of one attempt.
enum Attempt {
    Completed(Outcome),
    /// Not executed.
    NotExecuted,
    /// There was no response, so it may have been executed.
    NoResponse,
}

impl<'a> Client<'a> {
    pub(super) fn new(run: &'a Run<'a>, number: usize) -> Client<'a> {
        let rng = Rng::new(run.plan.seed ^ ((number as u64 + 1) << 40));
        Client { run, number, nodes: &run.plan.clients[number], rng, seen: BTreeMap::new() }
    }

    pub(super) fn run(mut self) {
        while !self.run.stop.load(Ordering::SeqCst) {
            let call = self.next_call();
            let outcome = self.perform(call);
            if matches!(outcome, Outcome::Refused | Outcome::Unknown) {
                thread::sleep(RETRY_PAUSE);
            }
            self.run.load.pause_after(&outcome, &mut self.rng);
        }
    }

    fn next_call(&mut self) -> Call {
        let name = format!("k{:02}", self.rng.below(self.run.plan.objects));
        let seen = self.seen.get(&name).copied();
        match (self.rng.below(100), seen) {
            (0..=34, _) => Call::Read { name },
            (35..=39, _) => Call::List { local: false },
            (40..=42, _) => Call::List { local: true },
            (43..=57, _) => Call::Create { name, content: self.content() },
            (58..=72, _) => Call::Put { name, content: self.content() },
            (73..=90, Some(expected)) => Call::Cas { name, expected, content: self.content() },
            (91..=95, expected) => Call::Delete { name, expected },
            (96.., _) => Call::Delete { name, expected: None },
            (_, None) => Call::Read { name },
        }
    }

    fn content(&self) -> u64 {
        self.run.content.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Performs a request, with retries if the plan allows them, and records its outcome.
    pub(super) fn perform(&mut self, call: Call) -> Outcome {
        let first = *self.rng.choose(self.nodes);
        let place = self.nodes.iter().position(|node| *node == first).unwrap_or(0);
        let id = format!("{:016x}{:016x}", self.rng.below(u64::MAX), self.rng.below(u64::MAX));
        let id = Some(id.as_str()).filter(|_| self.run.plan.retries && call.writes());
        let invoked = self.run.now();
        let mut outcome = Outcome::Refused;
        for attempt in 0..=RETRIES {
            let node = self.nodes[(place + attempt) % self.nodes.len()];
            match self.attempt(node, &call, id) {
                Attempt::Completed(result) => {
                    outcome = result;
                    break;
                }
                // Only this attempt was not executed. An earlier one may have been.
                Attempt::NotExecuted => {}
                Attempt::NoResponse => outcome = Outcome::Unknown,
            }
            if id.is_none() || self.run.stop.load(Ordering::SeqCst) {
                break;
            }
            thread::sleep(RETRY_PAUSE);
        }
        let completed = if outcome == Outcome::Unknown { NEVER } else { self.run.now() };
        self.remember_version(&call, &outcome);
        let operation = Operation {
            client: self.number,
            node: first,
            invoked,
            completed,
            call,
            outcome: outcome.clone(),
        };
        self.run.operations.lock().expect("the lock").push(operation);
        outcome
    }

    /// Remembers versions for later requests that compare them.
    fn remember_version(&mut self, call: &Call, outcome: &Outcome) {
        match (call, outcome) {
            (Call::Read { name }, Outcome::Found(version)) => drop(self.seen.insert(name.clone(), *version)),
            (_, Outcome::Written { revision }) => {
                if let (Some(name), Some(content)) = (call.name(), call.content()) {
                    self.seen.insert(name.to_owned(), Version { revision: *revision, content });
                }
            }
            (_, Outcome::Listed { objects, .. }) => self.seen.extend(objects.clone()),
            (_, Outcome::Absent | Outcome::Deleted) => {
                call.name().map(|name| self.seen.remove(name));
            }
            _ => {}
        }
    }

    fn attempt(&self, node: usize, call: &Call, id: Option<&str>) -> Attempt {
        let (method, path, body) = request(call);
        let header = id.map(|id| ("appliance-request", id));
        let headers: Vec<(&str, &str)> = header.into_iter().collect();
        match self.run.nodes[node].ask_with(method, &path, &headers, body.as_ref()) {
            Ok(answer) => self.result_of(node, call, &answer),
            // No process listened, so the request was not executed.
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) => {
                Attempt::NotExecuted
            }
            Err(_) => Attempt::NoResponse,
        }
    }

    fn result_of(&self, node: usize, call: &Call, answer: &Response) -> Attempt {
        let body = &answer.body;
        match (answer.status, call) {
            (200, Call::Read { .. }) => Attempt::Completed(Outcome::Found(version(body))),
            (200, Call::List { .. }) => {
                let (revision, objects) = (revision(body), objects(body));
                Attempt::Completed(Outcome::Listed { revision, objects })
            }
            (200, Call::Delete { .. }) => Attempt::Completed(Outcome::Deleted),
            (200 | 201, _) => {
                let version = version(body);
                if Some(version.content) != call.content() {
                    self.run.add_unexpected(format!("node {node}: {call} was answered with {version}"));
                }
                Attempt::Completed(Outcome::Written { revision: version.revision })
            }
            (409, Call::Create { .. }) => Attempt::Completed(Outcome::Exists),
            (409, _) => Attempt::Completed(Outcome::Conflict),
            (404, _) => Attempt::Completed(Outcome::Absent),
            (503, _) if answer.retry_after.is_none() => {
                self.run.add_unexpected(format!("node {node}: 503 without Retry-After to {call}: {body}"));
                Attempt::NotExecuted
            }
            (429 | 503, _) => Attempt::NotExecuted,
            (504, _) => Attempt::NoResponse,
            (500, _) => Attempt::NoResponse,
            (status, _) => {
                self.run.add_unexpected(format!("node {node}: {status} to {call}: {body}"));
                Attempt::NoResponse
            }
        }
    }
}

impl Call {
    fn writes(&self) -> bool {
        !matches!(self, Call::Read { .. } | Call::List { .. })
    }
}

fn request(call: &Call) -> (&'static str, String, Option<Value>) {
    let one = |name: &str| format!("{SETS}/{name}");
    match call {
        Call::Create { name, content } => ("POST", SETS.to_owned(), Some(object(name, None, *content))),
        Call::Put { name, content } => {
            let whole = object(name, None, *content);
            let patch =
                json!({"metadata": {"annotations": whole["metadata"]["annotations"]}, "spec": whole["spec"]});
            ("PATCH", one(name), Some(patch))
        }
        Call::Cas { name, expected, content } => {
            ("PUT", one(name), Some(object(name, Some(expected.revision), *content)))
        }
        Call::Delete { name, expected: Some(expected) } => {
            let condition = json!({"preconditions": {"resourceVersion": expected.revision.to_string()}});
            ("DELETE", one(name), Some(condition))
        }
        Call::Delete { name, expected: None } => ("DELETE", one(name), None),
        Call::Read { name } => ("GET", one(name), None),
        Call::List { local: true } => ("GET", format!("{SETS}?resourceVersion=0"), None),
        Call::List { local: false } => ("GET", SETS.to_owned(), None),
    }
}
