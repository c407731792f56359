//! The state machine of `get -w`: `Empty` → `Listed` → `Watching`.
//!
//! A closed stream resumes after the last version, an expired one starts again with a list. The state keeps every
//! object that was reported, so a new list reports only real changes. Requests and output are in [`super::watch`].

use std::collections::BTreeMap;

use appliance_resources::Status;
use serde_json::Value;

use crate::error::read_status;
use crate::object;

/// Namespace and name.
type Key = (String, String);

/// What is known, and so which request is next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Nothing is known, or the known version has expired. The next request is a list.
    Empty,
    /// Listed at this version. The next request opens the stream after it.
    Listed { resource_version: String },
    /// The stream is open, and all changes up to this version are reported.
    Watching { resource_version: String },
}

/// How an object changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Added,
    Modified,
    Deleted,
}

impl ChangeKind {
    /// The event type of the Kubernetes API.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            ChangeKind::Added => "ADDED",
            ChangeKind::Modified => "MODIFIED",
            ChangeKind::Deleted => "DELETED",
        }
    }
}

/// Why a stream ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamEnd {
    /// The connection was closed. The stream can be resumed.
    Closed,
    /// The version is older than the history of the node.
    Expired,
}

/// The result of one event.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum EventResult {
    /// Report this change.
    Changed(ChangeKind, Value),
    /// Nothing to report: a bookmark, or a change that was reported already.
    Unchanged,
    /// The node ended the stream with this message.
    Ended(StreamEnd, String),
}

/// The state, and the objects that were reported.
#[derive(Debug)]
pub(crate) struct Watch {
    state: State,
    known: BTreeMap<Key, Value>,
}

impl Watch {
    pub(crate) fn new() -> Watch {
        Watch { state: State::Empty, known: BTreeMap::new() }
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Handles a complete list. Returns the changes since the last report.
    pub(crate) fn on_list(&mut self, list: &Value) -> Vec<(ChangeKind, Value)> {
        let mut gone = std::mem::take(&mut self.known);
        let mut changes = Vec::new();
        for item in object::items(list) {
            match gone.remove(&key(item)) {
                None => changes.push((ChangeKind::Added, item.clone())),
                Some(before) if object::version(&before) != object::version(item) => {
                    changes.push((ChangeKind::Modified, item.clone()))
                }
                Some(_) => {}
            }
            self.known.insert(key(item), item.clone());
        }
        changes.extend(gone.into_values().map(|object| (ChangeKind::Deleted, object)));
        self.state = State::Listed { resource_version: object::version(list).to_string() };
        changes
    }

    /// Handles an opened stream.
    pub(crate) fn on_open(&mut self) {
        if let State::Listed { resource_version } = &self.state {
            self.state = State::Watching { resource_version: resource_version.clone() };
        }
    }

    /// Handles one event of the stream.
    pub(crate) fn on_event(&mut self, event: &Value) -> EventResult {
        let object = event.get("object").cloned().unwrap_or_default();
        let change = match event.get("type").and_then(Value::as_str).unwrap_or_default() {
            "ADDED" => ChangeKind::Added,
            "MODIFIED" => ChangeKind::Modified,
            "DELETED" => ChangeKind::Deleted,
            "BOOKMARK" => {
                self.advance(&object);
                return EventResult::Unchanged;
            }
            "ERROR" => return ended(&object),
            _ => return EventResult::Unchanged,
        };
        self.advance(&object);
        if change == ChangeKind::Deleted {
            self.known.remove(&key(&object));
            return EventResult::Changed(change, object);
        }
        match self.known.insert(key(&object), object.clone()) {
            Some(before) if object::version(&before) == object::version(&object) => EventResult::Unchanged,
            Some(_) => EventResult::Changed(ChangeKind::Modified, object),
            None => EventResult::Changed(ChangeKind::Added, object),
        }
    }

    /// Handles the end of the stream.
    pub(crate) fn on_end(&mut self, end: StreamEnd) {
        self.state = match (std::mem::replace(&mut self.state, State::Empty), end) {
            (_, StreamEnd::Expired) => State::Empty,
            (State::Watching { resource_version }, StreamEnd::Closed) => State::Listed { resource_version },
            (state, StreamEnd::Closed) => state,
        };
    }

    fn advance(&mut self, object: &Value) {
        if let State::Watching { resource_version } = &mut self.state
            && !object::version(object).is_empty()
        {
            *resource_version = object::version(object).to_string();
        }
    }
}

fn ended(status: &Value) -> EventResult {
    let Status { code, message, .. } = read_status(status);
    EventResult::Ended(if code == 410 { StreamEnd::Expired } else { StreamEnd::Closed }, message)
}

fn key(object: &Value) -> Key {
    let namespace = object.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or_default();
    (namespace.to_string(), object::name(object).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(name: &str, version: &str) -> Value {
        json!({"metadata": {"name": name, "resourceVersion": version}})
    }

    fn list(version: &str, items: &[Value]) -> Value {
        json!({"metadata": {"resourceVersion": version}, "items": items})
    }

    fn lines(changes: &[(ChangeKind, Value)]) -> Vec<String> {
        let line = |(change, object): &(ChangeKind, Value)| format!("{} {}", change.as_str(), key(object).1);
        changes.iter().map(line).collect()
    }

    fn watching(items: &[Value]) -> Watch {
        let mut watch = Watch::new();
        watch.on_list(&list("5", items));
        watch.on_open();
        watch
    }

    #[test]
    fn bookmarks_advance_the_version_without_a_report() {
        let mut watch = watching(&[object("a", "4")]);
        let event = json!({"type": "MODIFIED", "object": object("a", "6")});
        assert_eq!(watch.on_event(&event), EventResult::Changed(ChangeKind::Modified, object("a", "6")));
        assert_eq!(
            watch.on_event(&json!({"type": "BOOKMARK", "object": object("", "9")})),
            EventResult::Unchanged
        );
        watch.on_end(StreamEnd::Closed);
        assert_eq!(watch.state(), &State::Listed { resource_version: "9".to_string() });
    }

    #[test]
    fn known_versions_are_not_reported_again() {
        let mut watch = watching(&[object("a", "4")]);
        let event = json!({"type": "ADDED", "object": object("a", "4")});
        assert_eq!(watch.on_event(&event), EventResult::Unchanged);
    }

    #[test]
    fn new_list_after_expiry_reports_only_changes() {
        let mut watch = watching(&[object("a", "1"), object("b", "2"), object("c", "3")]);
        let expired = json!({"type": "ERROR", "object": {"code": 410, "message": "too old"}});
        assert_eq!(watch.on_event(&expired), EventResult::Ended(StreamEnd::Expired, "too old".to_string()));
        watch.on_end(StreamEnd::Expired);
        assert_eq!(watch.state(), &State::Empty);
        let changes = watch.on_list(&list("20", &[object("a", "1"), object("b", "12"), object("d", "13")]));
        assert_eq!(lines(&changes), ["MODIFIED b", "ADDED d", "DELETED c"]);
    }

    #[test]
    fn unopened_stream_is_retried_from_the_same_version() {
        let mut watch = Watch::new();
        watch.on_list(&list("5", &[]));
        watch.on_end(StreamEnd::Closed);
        assert_eq!(watch.state(), &State::Listed { resource_version: "5".to_string() });
    }
}
