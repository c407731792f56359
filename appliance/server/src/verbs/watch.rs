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
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_consensus::ReadError;
use appliance_registry::error::{ApiError, expired, expired_future};
use appliance_registry::options::Freshness;
use appliance_registry::registry::Registry;
use appliance_registry::selection::Selection;
use appliance_resources::Status;
use appliance_storage::{Compacted, Event, Key, Record, Revision, WatchClosed, Watcher};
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
use crate::response::accept::{Format, not_acceptable};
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
        return Err(not_acceptable());
    }
    let timeout = match options.timeout {
        Some(timeout) => timeout,
        None => DEFAULT_TIMEOUT + jitter(),
    };
    let mut stream = WatchStream {
        registry,
        cluster: api.cluster().clone(),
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
    cluster: ClusterHandle,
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
                    initial.extend(self.view.bookmark(revision, initial_events_end));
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
            Err(Compacted { after, compacted }) => Phase::Last(error_event(&expired(after.0, compacted.0))),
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
                resumed.unwrap_or_else(|why| Phase::Last(error_event(why.status())))
            }
            Err(_) if Instant::now() < until => Phase::Future { after, until },
            Err(_) => Phase::Last(error_event(&expired_future(after, self.registry.reader().revision().0))),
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
                Err(unreadable) => (error_event(&Status::internal(unreadable)), Phase::Closed),
            },
            Wake::BookmarkDue => {
                self.bookmark_at = Instant::now() + BOOKMARK_INTERVAL;
                (self.bookmark(&watcher), Phase::Live(watcher))
            }
            Wake::AuthenticationDue => {
                self.authentication_at = Instant::now() + AUTHENTICATION_INTERVAL;
                let now = OffsetDateTime::now_utc();
                match authenticate::is_valid(&self.cluster, &self.caller, now) {
                    true => (Vec::new(), Phase::Live(watcher)),
                    false => (error_event(&Status::unauthorized()), Phase::Closed),
                }
            }
            Wake::End | Wake::Closed(WatchClosed::Shutdown { .. }) => {
                (self.bookmark(&watcher), Phase::Closed)
            }
            Wake::Closed(WatchClosed::TooSlow { delivered }) => {
                let current = self.registry.reader().revision();
                (error_event(&expired(delivered.0, current.0)), Phase::Closed)
            }
            Wake::Closed(WatchClosed::Compacted { delivered, compacted }) => {
                (error_event(&expired(delivered.0, compacted.0)), Phase::Closed)
            }
            Wake::Closed(WatchClosed::Fatal(fatal)) => (error_event(&Status::internal(fatal)), Phase::Closed),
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
        let initial_events_end = false;
        if self.bookmarks { self.view.bookmark(watcher.progress(), initial_events_end) } else { Vec::new() }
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

fn error_event(status: &Status) -> Vec<u8> {
    // A status has only strings and numbers, which JSON can always represent.
    line("ERROR", &serde_json::to_vec(status).unwrap_or_default())
}
