//! Watch of a collection: sends every change of a selected object once, in revision order. If that is not possible, the
//! watch ends with 410.
//!
//! ```text
//!   resourceVersion   starts with                  continues with
//!   unset             the latest state as ADDED    ┐
//!   0                 this node's state as ADDED   ├─ live events, a bookmark each minute if requested,
//!   N                 the events after N           │  a last bookmark, the end
//!   N, compacted      ERROR 410, the end           │
//!   N, in the future  nothing; ERROR 410 and the   ┘
//!                     end after a minute without N
//! ```
//!
//! The credentials of the client are checked again every second: a revoked token ends the watch with 401. Events are
//! taken from the store when the connection has room for them, so a slow watcher costs one batch of memory.

use std::sync::Arc;
use std::time::Duration;

use appliance_cluster::access::caller::{Caller, Proof};
use appliance_cluster::faults;
use appliance_consensus::ReadError;
use appliance_registry::error::{ApiError, expired, expired_future};
use appliance_registry::options::Freshness;
use appliance_registry::registry::Registry;
use appliance_registry::selection::Selection;
use appliance_resources::Status;
use appliance_storage::{Compacted, Event, Key, Reader, Record, Revision, WatchClosed, Watcher};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use time::OffsetDateTime;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::page::{prefix, select};
use crate::api::{Answer, Api};
use crate::auth::authenticate;
use crate::call::Call;
use crate::load::InProgress;
use crate::request::Scope;
use crate::request::options::{WatchOptions, WatchStart, watch_options};
use crate::response::accept::{Format, NotAcceptable};
use crate::response::body::ApiBody;
use crate::response::representation::{EventType, Renderer, Stored, Unreadable, line};

/// Interval of bookmarks on a watch without events.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which the client's credentials are checked again.
const AUTHENTICATION_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit of a watch for which the client sets none. It is random, up to twice as long, so that not all clients
/// reconnect at once.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How long a watch waits for the revision after which it starts. Then the client has to list again, because the revision may come
/// from another cluster.
const FUTURE_REVISION_WAIT: Duration = Duration::from_secs(60);

/// What a watch shows: objects of the store, or objects that are made from them.
pub(crate) trait View: Send + 'static {
    /// The prefix of all keys whose events concern this watch.
    fn prefix(&self) -> Key;

    /// The current state as ADDED events, and its revision.
    fn state(
        &mut self,
        registry: &Registry,
    ) -> impl Future<Output = Result<(Revision, Vec<u8>), ApiError>> + Send;

    /// Prepares for the events after `revision`, without sending the state.
    fn resume(
        &mut self,
        registry: &Registry,
        revision: Revision,
    ) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// The events that concern the client, as lines.
    fn lines(&mut self, events: &[Arc<Event>]) -> Result<Vec<u8>, Unreadable>;

    fn bookmark(&self, revision: Revision, initial_events_end: bool) -> Vec<u8>;
}

pub(crate) async fn watch(api: &Api, call: &Call<'_>, scope: &Scope) -> Answer {
    let options = watch_options(scope.kind, call.query)?;
    let selection = options.selection.clone();
    let view = StoredView { scope: scope.clone(), selection, renderer: call.renderer()? };
    stream(api, call, api.registry_of(scope.kind)?, options, view).await
}

/// Answers a watch request.
pub(crate) async fn stream<V: View>(
    api: &Api,
    call: &Call<'_>,
    registry: Registry,
    options: WatchOptions,
    view: V,
) -> Answer {
    if call.renderer()?.representation.format != Format::Json {
        // A stream of YAML documents cannot show where one event ends.
        return Err(NotAcceptable.into());
    }
    let timeout = match options.timeout {
        Some(timeout) => timeout,
        None => DEFAULT_TIMEOUT + jitter(),
    };
    let mut stream = WatchStream {
        registry,
        credentials: api.registry.reader().clone(),
        view,
        bookmarks: options.bookmarks && !api.registry.raft().status().removed,
        bookmark_at: Instant::now() + BOOKMARK_INTERVAL,
        deadline: Instant::now() + timeout,
        authentication_at: Instant::now() + AUTHENTICATION_INTERVAL,
        caller: call.caller.clone(),
        shutdown: api.options.shutdown.clone(),
        phase: Phase::Closed,
        _counted: api.options.load.watch(),
    };
    stream.phase = stream.start(options.start).await?;
    let events = futures_util::stream::unfold(stream, |mut stream| async move {
        let bytes = stream.next().await?;
        Some((bytes, stream))
    });
    let mut response = http::Response::new(ApiBody::Stream(Box::pin(events)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// A random time up to [`DEFAULT_TIMEOUT`].
fn jitter() -> Duration {
    let spread = u32::try_from(DEFAULT_TIMEOUT.as_secs()).unwrap_or(u32::MAX);
    Duration::from_secs(u64::from(getrandom::u32().unwrap_or(0) % spread))
}

struct WatchStream<V> {
    registry: Registry,
    /// Has the records that the client is authenticated with.
    credentials: Reader,
    view: V,
    bookmarks: bool,
    bookmark_at: Instant,
    deadline: Instant,
    authentication_at: Instant,
    caller: Caller,
    shutdown: CancellationToken,
    phase: Phase,
    _counted: InProgress,
}

enum Phase {
    /// Waits for the revision after which the events begin. This node may lag behind the one that the client has asked before.
    Future {
        after: u64,
        until: Instant,
    },
    /// The initial state, sent first.
    Initial(Vec<u8>, Watcher),
    /// Events as they happen.
    Live(Watcher),
    /// The last bytes.
    Last(Vec<u8>),
    Closed,
}

enum Wake {
    Events(Vec<Arc<Event>>),
    Closed(WatchClosed),
    BookmarkDue,
    AuthenticationDue,
    /// The time limit or a shutdown.
    End,
}

impl<V: View> WatchStream<V> {
    /// Opens the watch. An error here still gets an HTTP status; later ones are sent as events.
    async fn start(&mut self, start: WatchStart) -> Result<Phase, ApiError> {
        if self.registry.raft().status().removed && needs_new_events(&start) {
            return Err(ReadError::Removed.into());
        }
        match start {
            WatchStart::After(after) if self.registry.is_future(after) => {
                Ok(Phase::Future { after, until: Instant::now() + FUTURE_REVISION_WAIT })
            }
            WatchStart::After(revision) => {
                self.registry.wait_until_fresh(Freshness::NotOlderThan(revision)).await?;
                self.resume(Revision(revision)).await
            }
            WatchStart::Now { freshness } => {
                self.registry.wait_until_fresh(freshness).await?;
                self.resume(self.registry.reader().revision()).await
            }
            WatchStart::State { freshness, initial_events_end } => {
                self.registry.wait_until_fresh(freshness).await?;
                let (revision, mut initial) = self.view.state(&self.registry).await?;
                if initial_events_end {
                    initial.extend(self.view.bookmark(revision, true));
                }
                Ok(self.live_after(revision, initial))
            }
        }
    }

    async fn resume(&mut self, revision: Revision) -> Result<Phase, ApiError> {
        self.view.resume(&self.registry, revision).await?;
        Ok(self.live_after(revision, Vec::new()))
    }

    fn live_after(&self, revision: Revision, initial: Vec<u8>) -> Phase {
        match self.registry.reader().watch(&self.view.prefix(), revision) {
            Ok(watcher) if initial.is_empty() => Phase::Live(watcher),
            Ok(watcher) => Phase::Initial(initial, watcher),
            Err(Compacted { after, compacted }) => Phase::Last(error(&expired(after.0, compacted.0))),
        }
    }

    /// The next bytes to send, or `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            match std::mem::replace(&mut self.phase, Phase::Closed) {
                Phase::Future { after, until } => self.phase = self.next_future(after, until).await,
                Phase::Initial(bytes, watcher) => {
                    self.phase = Phase::Live(watcher);
                    return Some(Bytes::from(bytes));
                }
                Phase::Live(watcher) => {
                    let (bytes, phase) = self.next_live(watcher).await;
                    self.phase = phase;
                    if !bytes.is_empty() {
                        return Some(Bytes::from(bytes));
                    }
                }
                Phase::Last(bytes) => return Some(Bytes::from(bytes)),
                Phase::Closed => return None,
            }
        }
    }

    async fn next_future(&mut self, after: u64, until: Instant) -> Phase {
        let arrived = tokio::select! {
            biased;
            () = self.shutdown.cancelled() => return Phase::Closed,
            () = tokio::time::sleep_until(self.deadline) => return Phase::Closed,
            arrived = self.registry.wait_until_fresh(Freshness::NotOlderThan(after)) => arrived,
        };
        match arrived {
            Ok(()) => {
                let resumed = self.resume(Revision(after)).await;
                resumed.unwrap_or_else(|why| Phase::Last(error(why.status())))
            }
            Err(_) if Instant::now() < until => Phase::Future { after, until },
            Err(_) => Phase::Last(error(&expired_future(after, self.registry.reader().revision().0))),
        }
    }

    async fn next_live(&mut self, mut watcher: Watcher) -> (Vec<u8>, Phase) {
        match self.wait(&mut watcher).await {
            Wake::Events(events) => match self.view.lines(&events) {
                Ok(bytes) => {
                    if !bytes.is_empty() {
                        self.bookmark_at = Instant::now() + BOOKMARK_INTERVAL;
                    }
                    (bytes, Phase::Live(watcher))
                }
                Err(unreadable) => (error(&Status::internal(unreadable)), Phase::Closed),
            },
            Wake::BookmarkDue => {
                self.bookmark_at = Instant::now() + BOOKMARK_INTERVAL;
                (self.bookmark(&watcher), Phase::Live(watcher))
            }
            Wake::AuthenticationDue => {
                self.authentication_at = Instant::now() + AUTHENTICATION_INTERVAL;
                let now = OffsetDateTime::now_utc();
                match authenticate::is_valid(&self.credentials, &self.caller, now) {
                    true => (Vec::new(), Phase::Live(watcher)),
                    false => (error(&Status::unauthorized()), Phase::Closed),
                }
            }
            Wake::End | Wake::Closed(WatchClosed::Shutdown { .. }) => {
                (self.bookmark(&watcher), Phase::Closed)
            }
            Wake::Closed(WatchClosed::TooSlow { delivered }) => {
                let current = self.registry.reader().revision();
                (error(&expired(delivered.0, current.0)), Phase::Closed)
            }
            Wake::Closed(WatchClosed::Compacted { delivered, compacted }) => {
                (error(&expired(delivered.0, compacted.0)), Phase::Closed)
            }
            Wake::Closed(WatchClosed::Fatal(fatal)) => (error(&Status::internal(fatal)), Phase::Closed),
        }
    }

    async fn wait(&mut self, watcher: &mut Watcher) -> Wake {
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => Wake::End,
            () = tokio::time::sleep_until(self.deadline) => Wake::End,
            () = tokio::time::sleep_until(self.authentication_at), if self.caller.proof != Proof::Connection => {
                Wake::AuthenticationDue
            }
            events = watcher.next() => match events {
                Ok(events) => Wake::Events(events),
                Err(closed) => Wake::Closed(closed),
            },
            () = tokio::time::sleep_until(self.bookmark_at), if self.bookmarks => Wake::BookmarkDue,
        }
    }

    fn bookmark(&self, watcher: &Watcher) -> Vec<u8> {
        if self.bookmarks { self.view.bookmark(watcher.progress(), false) } else { Vec::new() }
    }
}

/// The selected objects of a stored kind.
struct StoredView {
    scope: Scope,
    selection: Selection,
    renderer: Renderer,
}

impl View for StoredView {
    fn prefix(&self) -> Key {
        prefix(&self.scope, &self.selection)
    }

    async fn state(&mut self, registry: &Registry) -> Result<(Revision, Vec<u8>), ApiError> {
        let (revision, records) = select(registry, &self.scope, &self.selection, Freshness::Any).await?;
        let mut lines = Vec::new();
        for record in &records {
            lines.extend(self.renderer.event(EventType::Added, Stored::of(self.scope.kind, record))?);
        }
        Ok((revision, lines))
    }

    async fn resume(&mut self, _: &Registry, _: Revision) -> Result<(), ApiError> {
        Ok(())
    }

    fn lines(&mut self, events: &[Arc<Event>]) -> Result<Vec<u8>, Unreadable> {
        let mut lines = Vec::new();
        for event in events {
            let visible = |record: &&Record| self.selection.selects(record);
            let (before, after) =
                (event.before.as_ref().filter(visible), event.after.as_ref().filter(visible));
            if let Some((change, record)) = EventType::of(before, after)
                && !faults::skipped_event()
            {
                let (kind, revision) = (self.scope.kind, event.revision);
                lines.extend(self.renderer.event(change, Stored { kind, value: &record.value, revision })?);
            }
        }
        Ok(lines)
    }

    fn bookmark(&self, revision: Revision, initial_events_end: bool) -> Vec<u8> {
        self.renderer.bookmark(self.scope.kind, revision, initial_events_end)
    }
}

/// Whether the client asks for more than the state of this node. A removed member gets no new events.
fn needs_new_events(start: &WatchStart) -> bool {
    match start {
        WatchStart::After(_) | WatchStart::State { initial_events_end: true, .. } => true,
        WatchStart::State { freshness, .. } | WatchStart::Now { freshness } => *freshness != Freshness::Any,
    }
}

fn error(status: &Status) -> Vec<u8> {
    // A status has only strings and numbers, which JSON can always represent.
    line("ERROR", &serde_json::to_vec(status).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use crate::harness::{Harness, endpoint, policy};

    #[tokio::test]
    async fn watch_without_a_version_starts_with_the_state() {
        let api = Harness::start().await;
        let a = api.post("hostendpoints", endpoint("a")).await.version();
        for query in ["watch=1", "watch=true&resourceVersion=0"] {
            let mut events = api.watch(&format!("hostendpoints?{query}")).await;
            assert_eq!(events.summary().await, format!("ADDED a@{a}"), "{query}");
        }
    }

    #[tokio::test]
    async fn removed_member_serves_only_its_own_state() {
        let api = Harness::removed().await;
        let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
        for query in
            ["", "&resourceVersion=7", &format!("&{initial}"), &format!("&{initial}&resourceVersion=0")]
        {
            let refused = api.get(&format!("hostendpoints?watch=1{query}")).await.summary();
            assert!(
                refused.starts_with("503 ServiceUnavailable") && refused.contains("removed"),
                "{query}: {refused}"
            );
        }
        let own = "hostendpoints?watch=1&resourceVersion=0&allowWatchBookmarks=true&timeoutSeconds=1";
        assert_eq!(api.watch(own).await.summary().await, "end", "without a bookmark");
        assert_eq!(api.get("hostendpoints?resourceVersion=0").await.code, 200);
    }

    #[tokio::test]
    async fn each_change_is_sent_once_and_in_order() {
        let api = Harness::start().await;
        let start = api.get("hostendpoints").await.version();
        let mut live = api.watch(&format!("hostendpoints?watch=1&resourceVersion={start}")).await;
        let a = api.post("hostendpoints", endpoint("a")).await.version();
        assert_eq!(live.summary().await, format!("ADDED a@{a}"));
        let patched =
            api.merge("hostendpoints/a", json!({"metadata": {"labels": {"x": "y"}}})).await.version();
        api.post("tiers", json!({"metadata": {"name": "elsewhere"}, "spec": {"order": 5}})).await;
        api.delete("hostendpoints/a", json!({})).await;
        let gone = api.get("hostendpoints").await.version();
        let mut replayed = api.watch(&format!("hostendpoints?watch=1&resourceVersion={a}")).await;
        for events in [&mut live, &mut replayed] {
            assert_eq!(events.summary().await, format!("MODIFIED a@{patched}"));
            assert_eq!(events.summary().await, format!("DELETED a@{gone}"));
        }
    }

    #[tokio::test]
    async fn object_that_stops_matching_is_deleted_for_the_watcher() {
        let api = Harness::start().await;
        let mut events = api.watch("hostendpoints?watch=1&labelSelector=app%3Dweb").await;
        let a = api.post("hostendpoints", endpoint("a")).await.version();
        assert_eq!(events.summary().await, format!("ADDED a@{a}"));
        let left =
            api.merge("hostendpoints/a", json!({"metadata": {"labels": {"app": "db"}}})).await.version();
        let event = events.next().await.expect("an event");
        assert_eq!(
            (&event["type"], &event["object"]["metadata"]["resourceVersion"]),
            (&json!("DELETED"), &json!(left))
        );
        assert_eq!(event["object"]["metadata"]["labels"]["app"], "web", "the last state that matched");
        let back =
            api.merge("hostendpoints/a", json!({"metadata": {"labels": {"app": "web"}}})).await.version();
        assert_eq!(events.summary().await, format!("ADDED a@{back}"));
    }

    #[tokio::test]
    async fn watch_of_one_name_gets_no_other_object() {
        let api = Harness::start().await;
        let mut events = api.watch("hostendpoints?watch=1&fieldSelector=metadata.name%3Da").await;
        api.post("hostendpoints", endpoint("ab")).await;
        let a = api.post("hostendpoints", endpoint("a")).await.version();
        assert_eq!(events.summary().await, format!("ADDED a@{a}"));
    }

    #[tokio::test]
    async fn policies_can_be_watched_by_tier() {
        let api = Harness::start().await;
        api.post("tiers", json!({"metadata": {"name": "ops"}, "spec": {"order": 5}})).await;
        let mut events = api.watch("globalnetworkpolicies?watch=1&fieldSelector=spec.tier%3Dops").await;
        api.post("globalnetworkpolicies", policy("p", "default")).await;
        let moved = api.merge("globalnetworkpolicies/p", json!({"spec": {"tier": "ops"}})).await;
        assert_eq!(moved.code, 200, "{}", moved.summary());
        assert_eq!(events.summary().await, format!("ADDED p@{}", moved.version()));
    }

    #[tokio::test]
    async fn streamed_list_ends_with_a_bookmark() {
        let api = Harness::start().await;
        let a = api.post("hostendpoints", endpoint("a")).await.version();
        let query =
            "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
        let mut events = api.watch(&format!("hostendpoints?{query}")).await;
        assert_eq!(events.summary().await, format!("ADDED a@{a}"));
        let end = events.next().await.expect("a bookmark");
        assert_eq!(end["type"], "BOOKMARK");
        assert_eq!(end["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
        assert_eq!(end["object"]["metadata"]["resourceVersion"], a);
        let refused = api.get("hostendpoints?watch=1&sendInitialEvents=true").await;
        assert_eq!(refused.code, 422);
    }

    #[tokio::test]
    async fn watch_ends_with_a_bookmark_at_its_timeout() {
        let api = Harness::start().await;
        let now = api.post("tiers", json!({"metadata": {"name": "t"}, "spec": {"order": 5}})).await.version();
        let query = format!("watch=1&resourceVersion={now}&timeoutSeconds=1&allowWatchBookmarks=true");
        let mut events = api.watch(&format!("hostendpoints?{query}")).await;
        assert_eq!(events.summary().await, format!("BOOKMARK @{now}"));
        assert_eq!(events.summary().await, "end");
    }

    #[tokio::test]
    async fn longest_possible_timeout_is_accepted() {
        let api = Harness::start().await;
        let path = format!("hostendpoints?watch=1&timeoutSeconds={}", i64::MAX);
        let mut events = api.watch(&path).await;
        let a = api.post("hostendpoints", endpoint("a")).await.version();
        assert_eq!(events.summary().await, format!("ADDED a@{a}"));
    }

    #[tokio::test]
    async fn shutdown_ends_watches() {
        let api = Harness::start().await;
        let mut events = api.watch("hostendpoints?watch=1").await;
        assert_eq!(api.load.watches(), 1);
        api.shutdown.cancel();
        assert_eq!(events.summary().await, "end");
        drop(events);
        assert_eq!(api.load.watches(), 0);
    }

    #[tokio::test]
    async fn compacted_revision_is_expired() {
        let api = Harness::start().await;
        for name in ["a", "b"] {
            api.post("hostendpoints", endpoint(name)).await;
        }
        let before = api.registry.reader().revision();
        let compact = appliance_storage::Command::Compact { before };
        api.raft.propose(compact.encode()).await.expect("compacts");
        let mut events = api.watch("hostendpoints?watch=1&resourceVersion=1").await;
        let event = events.next().await.expect("an error");
        assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
        assert_eq!(event["object"]["reason"], "Expired");
        assert_eq!(events.summary().await, "end");
    }

    #[tokio::test]
    async fn watch_from_a_future_revision_waits_for_it() {
        let api = Harness::start().await;
        let future = api.registry.reader().revision().0 + 2;
        let mut events = api.watch(&format!("hostendpoints?watch=1&resourceVersion={future}")).await;
        for name in ["a", "b"] {
            api.post("hostendpoints", endpoint(name)).await;
        }
        let c = api.post("hostendpoints", endpoint("c")).await.version();
        assert_eq!(events.summary().await, format!("ADDED c@{c}"), "a and b are not after the revision");

        let mut events = api.watch("hostendpoints?watch=1&resourceVersion=1000000").await;
        // The clock jumps to the next deadline as soon as all tasks wait.
        tokio::time::pause();
        let event = events.next().await.expect("an error");
        assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
        assert_eq!(events.summary().await, "end");
    }

    #[tokio::test]
    async fn events_can_be_tables() {
        let api = Harness::start().await;
        api.post("hostendpoints", endpoint("a")).await;
        let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
        let reply = api.send("GET", "hostendpoints?watch=1&timeoutSeconds=1", &accept, "").await;
        let event = reply.value();
        assert_eq!(event["object"]["kind"], "Table");
        assert_eq!(event["object"]["rows"][0]["cells"], json!(["a", "n1", "eth0"]));
        let yaml = api.send("GET", "hostendpoints?watch=1", &[("accept", "application/yaml")], "").await;
        assert_eq!(yaml.code, 406);
    }

    /// Random numbers, the same for the same seed.
    fn random(seed: u64) -> impl FnMut(u64) -> u64 {
        let mut state = seed | 1;
        move |below| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state % below
        }
    }

    async fn change_objects(api: &Harness, seed: u64) {
        let mut random = random(seed);
        for _ in 0..40 {
            let path = format!("hostendpoints/e{}", random(4));
            let app = ["web", "db"][usize::try_from(random(2)).expect("small")];
            match random(3) {
                0 => drop(api.post("hostendpoints", endpoint(&path["hostendpoints/".len()..])).await),
                1 => drop(api.merge(&path, json!({"metadata": {"labels": {"app": app}}})).await),
                _ => drop(api.delete(&path, json!({})).await),
            }
        }
    }

    /// The state of a client that applies each event: name to version.
    async fn state_from_events(mut events: crate::harness::Events) -> BTreeMap<String, String> {
        let mut state = BTreeMap::new();
        loop {
            let event = events.next().await.expect("an event");
            let text = |field: &str| event["object"]["metadata"][field].as_str().expect("text").to_owned();
            let (name, version) = (text("name"), text("resourceVersion"));
            let known = match event["type"].as_str() {
                Some("DELETED") => state.remove(&name),
                _ => state.insert(name.clone(), version),
            };
            assert_eq!(known.is_none(), event["type"] == "ADDED", "{event}");
            if name == "last" {
                return state;
            }
        }
    }

    #[tokio::test]
    async fn state_built_from_events_equals_the_list() {
        let api = Harness::start().await;
        let seed = u64::from(std::process::id());
        println!("seed {seed}");
        let queries = ["", "&labelSelector=app%3Dweb", "&labelSelector=app!%3Ddb", "&labelSelector=app"];
        let open = async |query: &str| api.watch(&format!("hostendpoints?watch=1{query}")).await;
        let mut watches = Vec::new();
        for round in 0..2 {
            for query in queries {
                watches.push((query, open(query).await));
            }
            tokio::join!(change_objects(&api, seed + round), change_objects(&api, seed + round + 100));
        }
        api.post("hostendpoints", endpoint("last")).await;
        for (query, events) in watches {
            let list = api.get(&format!("hostendpoints?{}", query.trim_start_matches('&'))).await.value();
            let items = list["items"].as_array().expect("items").iter();
            let text = |item: &serde_json::Value, field: &str| {
                item["metadata"][field].as_str().expect("text").to_owned()
            };
            let listed: BTreeMap<_, _> =
                items.map(|i| (text(i, "name"), text(i, "resourceVersion"))).collect();
            assert_eq!(state_from_events(events).await, listed, "{query}");
        }
    }
}
