//! Several threads that write to a node while a test kills it. Each writer has its own objects and compares every
//! response with the acknowledged writes. A request without a response is repeated.
//!
//! Each response contains a revision. It must be higher than every revision that was acknowledged before the request.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::api::{Api, Response};
use crate::eventually::{TIMEOUT, eventually};
use crate::rng::Rng;
use crate::sets::{self, SETS, name, revision};
use crate::stop_on_drop::StopOnDrop;

const WRITERS: u64 = 4;

const OBJECTS_EACH: u64 = 8;

/// Every ninth write produces an object that is larger than a row of the store (6 KiB).
const LARGE_EVERY: u64 = 9;

/// Number of nets in such an object.
const LARGE_NETS: u64 = 256;

/// Pause between attempts while the node does not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The acknowledged writes of all writers.
#[derive(Default)]
pub struct AcknowledgedWrites {
    stop: AtomicBool,
    highest_revision: AtomicU64,
    /// All creations and updates: name and content by revision.
    pub by_revision: Mutex<BTreeMap<u64, (String, u64)>>,
    /// The objects that the store must contain: revision and content by name.
    pub objects: Mutex<BTreeMap<String, (u64, u64)>>,
    /// The number of requests whose first attempt had no response.
    pub unanswered: AtomicU64,
}

/// Runs the writers during `f`. The node must serve requests when `f` returns.
pub fn write_during(api: &Api, seed: u64, f: impl FnOnce(&AcknowledgedWrites)) -> AcknowledgedWrites {
    let writes = AcknowledgedWrites::default();
    thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                let writes = &writes;
                let rng = Rng::new(seed ^ (number << 32));
                let api = api.clone();
                scope.spawn(move || Writer { number, api, writes, rng, content: 0 }.run())
            })
            .collect();

        let stop = StopOnDrop(&writes.stop);
        f(&writes);
        drop(stop);

        // Joined after `f`, so that the panic of a writer is reported.
        for writer in writers {
            writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
    });
    writes
}

impl AcknowledgedWrites {
    /// Waits until the node has acknowledged this number of further writes.
    pub fn wait_for_more(&self, count: usize) {
        let acknowledged = || self.by_revision.lock().expect("the lock").len();
        let wanted = acknowledged() + count;
        eventually("more writes", acknowledged, |acknowledged| *acknowledged >= wanted);
    }

    /// Checks that the store contains exactly `objects`.
    pub fn assert_stored_in(&self, api: &Api) {
        let list = api.ask("GET", SETS, None).expect("a list");
        let newest = revision(&list.body);
        assert!(
            newest >= self.highest_revision.load(Ordering::SeqCst),
            "the store went back to revision {newest}"
        );
        let items = list.body["items"].as_array().expect("items");
        let found: BTreeMap<String, (u64, u64)> =
            items.iter().map(|item| (name(item), (revision(item), content(item)))).collect();
        assert_eq!(found, *self.objects.lock().expect("the lock"));
    }
}

struct Writer<'a> {
    number: u64,
    api: Api,
    writes: &'a AcknowledgedWrites,
    rng: Rng,
    content: u64,
}

impl Writer<'_> {
    fn run(mut self) {
        while !self.writes.stop.load(Ordering::SeqCst) {
            let name = format!("w{}-{}", self.number, self.rng.below(OBJECTS_EACH));
            let current = self.writes.objects.lock().expect("the lock").get(&name).copied();
            match current {
                Some((revision, content)) if self.rng.below(5) == 0 => self.delete(&name, revision, content),
                current => self.write(&name, current),
            }
        }
    }

    /// Creates or updates an object. A request without a response is repeated, and must have one effect.
    fn write(&mut self, name: &str, current: Option<(u64, u64)>) {
        self.content += 1;
        let (method, path) = match current {
            Some(_) => ("PUT", format!("{SETS}/{name}")),
            None => ("POST", SETS.to_owned()),
        };
        let object = object(name, current.map(|(revision, _)| revision), self.content);
        let acknowledged_before = self.writes.highest_revision.load(Ordering::SeqCst);
        let (answer, repeated) = self.request_until_answered(method, &path, &object);
        let written = match answer.status {
            200 | 201 => {
                self.writes
                    .by_revision
                    .lock()
                    .expect("the lock")
                    .insert(revision(&answer.body), (name.to_owned(), self.content));
                answer.body
            }
            409 if repeated => self.read(name).body,
            _ => panic!("{method} {name}: {answer:?}"),
        };
        assert_eq!(content(&written), self.content, "{name} has the last content");
        let new_revision = revision(&written);
        assert!(
            new_revision > acknowledged_before,
            "{name} has revision {new_revision}, but {acknowledged_before} was acknowledged before"
        );
        self.writes.highest_revision.fetch_max(new_revision, Ordering::SeqCst);
        self.writes.objects.lock().expect("the lock").insert(name.to_owned(), (new_revision, self.content));
    }

    fn delete(&mut self, name: &str, last_revision: u64, last_content: u64) {
        let before = self.read(name).body;
        assert_eq!(
            (revision(&before), content(&before)),
            (last_revision, last_content),
            "{name} was changed"
        );
        let (answer, repeated) =
            self.request_until_answered("DELETE", &format!("{SETS}/{name}"), &Value::Null);
        assert!(answer.status == 200 || (repeated && answer.status == 404), "DELETE {name}: {answer:?}");
        self.writes.objects.lock().expect("the lock").remove(name);
        assert_eq!(self.read(name).status, 404, "{name} was deleted");
    }

    fn read(&self, name: &str) -> Response {
        self.request_until_answered("GET", &format!("{SETS}/{name}"), &Value::Null).0
    }

    /// Repeats a request until there is a response. Returns it, and whether an earlier attempt had no response.
    fn request_until_answered(&self, method: &str, path: &str, body: &Value) -> (Response, bool) {
        let body = Some(body).filter(|body| !body.is_null());
        let start = Instant::now();
        let mut repeated = false;
        loop {
            match self.api.ask(method, path, body) {
                // The node is stopping or starting.
                Ok(answer) if answer.status >= 500 || answer.status == 429 => {}
                Ok(answer) => return (answer, repeated),
                Err(_) => {}
            }
            if !repeated {
                self.writes.unanswered.fetch_add(1, Ordering::Relaxed);
            }
            repeated = true;
            assert!(start.elapsed() < 2 * TIMEOUT, "no response to {method} {path}");
            thread::sleep(RETRY_PAUSE);
        }
    }
}

/// The object of a write. Some objects are larger than a row of the store.
pub fn object(name: &str, at: Option<u64>, content: u64) -> Value {
    let nets = nets(content);
    let mut object = sets::object(name, at, content, &nets);
    if nets.len() as u64 == LARGE_NETS {
        object["metadata"]["annotations"]["padding"] = "x".repeat(8_000).into();
    }
    object
}

fn nets(content: u64) -> Vec<String> {
    let members = if content.is_multiple_of(LARGE_EVERY) { LARGE_NETS } else { 3 };
    let (high, low) = (content >> 8 & 255, content & 255);
    (0..members).map(|i| format!("10.{high}.{low}.{i}/32")).collect()
}

/// The number of the write that produced an object.
pub fn content(item: &Value) -> u64 {
    sets::content(item, nets)
}
