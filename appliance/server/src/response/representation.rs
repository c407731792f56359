//! Turns stored records into response bodies: objects, lists and watch events, in each shape and format.
//!
//! Plain JSON is by far the most frequent, so it is created without parsing: only `metadata.resourceVersion` is
//! inserted into the stored bytes. An event then costs one copy for each watcher.

use appliance_registry::error::ApiError;
use appliance_resources::{Kind, Status};
use appliance_storage::{Record, Revision};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::accept::{Format, IncludeObject, MetaVersion, Representation, Shape};
use super::columns;

/// A stored object and the revision that the response shows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored<'a> {
    pub(crate) kind: Kind,
    pub(crate) value: &'a [u8],
    /// The revision of the record, or of the deletion in a DELETED event. Zero for an object that a dry run would
    /// create.
    pub(crate) revision: Revision,
}

impl<'a> Stored<'a> {
    pub(crate) fn of(kind: Kind, record: &'a Record) -> Stored<'a> {
        Stored { kind, value: &record.value, revision: record.mod_revision }
    }
}

/// The names of a kind, and the columns of its tables.
pub(crate) trait Described: Copy {
    fn name(self) -> &'static str;
    fn api_version(self) -> &'static str;
    fn column_definitions(self) -> Value;
    fn cells(self, object: &Value, now: OffsetDateTime) -> Value;
}

impl Described for Kind {
    fn name(self) -> &'static str {
        Kind::name(self)
    }

    fn api_version(self) -> &'static str {
        Kind::api_version(self)
    }

    fn column_definitions(self) -> Value {
        columns::definitions(self)
    }

    fn cells(self, object: &Value, now: OffsetDateTime) -> Value {
        columns::cells(self, object, now)
    }
}

/// The metadata of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListMetadata {
    /// The revision at which the list was read.
    pub(crate) revision: Revision,
    /// The token of the next page, if there is one.
    pub(crate) next: Option<String>,
    /// The number of objects on the next pages, if it is known.
    pub(crate) remaining: Option<usize>,
}

impl ListMetadata {
    fn value(&self) -> Value {
        let mut value = json!({"resourceVersion": self.revision.to_string()});
        if let Some(next) = &self.next {
            value["continue"] = next.as_str().into();
        }
        if let Some(remaining) = self.remaining {
            value["remainingItemCount"] = remaining.into();
        }
        value
    }
}

impl From<Revision> for ListMetadata {
    /// The metadata of a list without further pages.
    fn from(revision: Revision) -> ListMetadata {
        ListMetadata { revision, next: None, remaining: None }
    }
}

/// A stored value is not a resource.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("cannot read the stored {kind}: {reason}")]
pub(crate) struct Unreadable {
    kind: Kind,
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventType {
    Added,
    Modified,
    Deleted,
}

impl EventType {
    /// What a change means for a client that saw `before`, if anything, and now sees `after`. DELETED has the last state that
    /// the client saw.
    pub(crate) fn of<T>(before: Option<T>, after: Option<T>) -> Option<(EventType, T)> {
        match (before, after) {
            (None, Some(after)) => Some((EventType::Added, after)),
            (Some(_), Some(after)) => Some((EventType::Modified, after)),
            (Some(before), None) => Some((EventType::Deleted, before)),
            (None, None) => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            EventType::Added => "ADDED",
            EventType::Modified => "MODIFIED",
            EventType::Deleted => "DELETED",
        }
    }
}

/// How the responses to one request are rendered. Ages are relative to `now`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renderer {
    pub(crate) representation: Representation,
    pub(crate) now: OffsetDateTime,
}

impl Renderer {
    pub(crate) fn object(&self, stored: Stored<'_>) -> Result<Vec<u8>, Unreadable> {
        match self.representation {
            Representation::PLAIN => plain(stored),
            _ => Ok(self.value(stored.kind, parse(stored)?)),
        }
    }

    /// A list of records.
    pub(crate) fn list(
        &self,
        kind: Kind,
        list: &ListMetadata,
        records: &[Record],
    ) -> Result<Vec<u8>, Unreadable> {
        let stored = records.iter().map(|record| Stored::of(kind, record));
        if self.representation == Representation::PLAIN {
            return plain_list(kind, list, stored, records.iter().map(|record| record.value.len()).sum());
        }
        Ok(self.values(kind, list, stored.map(parse).collect::<Result<_, _>>()?))
    }

    /// An object that is not in the stored form.
    pub(crate) fn value(&self, kind: impl Described, object: Value) -> Vec<u8> {
        self.print(&match self.representation.shape {
            Shape::Whole => object,
            Shape::Metadata { version } => metadata(version.api_version(), object),
            Shape::Table { version, include } => {
                let version_of_object = &object["metadata"]["resourceVersion"];
                let metadata = json!({"resourceVersion": version_of_object.as_str().unwrap_or("0")});
                table(kind, version, &metadata, vec![self.row(kind, object, version, include)])
            }
        })
    }

    /// A list of objects that are not in the stored form.
    pub(crate) fn values(&self, kind: impl Described, list: &ListMetadata, objects: Vec<Value>) -> Vec<u8> {
        let objects = objects.into_iter();
        self.print(&match self.representation.shape {
            Shape::Whole => {
                list_of(&format!("{}List", kind.name()), kind.api_version(), list, objects.collect())
            }
            Shape::Metadata { version } => {
                let version = version.api_version();
                let items = objects.map(|object| metadata(version, object)).collect();
                list_of("PartialObjectMetadataList", version, list, items)
            }
            Shape::Table { version, include } => {
                let rows = objects.map(|object| self.row(kind, object, version, include)).collect();
                table(kind, version, &list.value(), rows)
            }
        })
    }

    /// One line of a watch of objects that are not in the stored form.
    pub(crate) fn value_event(&self, event: EventType, kind: impl Described, object: Value) -> Vec<u8> {
        line(event.name(), &self.value(kind, object))
    }

    /// One line of a watch.
    pub(crate) fn event(&self, event: EventType, stored: Stored<'_>) -> Result<Vec<u8>, Unreadable> {
        Ok(line(event.name(), &self.object(stored)?))
    }

    /// A BOOKMARK event, which tells a watcher that it has received everything up to `revision`. With `initial_events_end`, it also marks
    /// the end of the initial state.
    pub(crate) fn bookmark(
        &self,
        kind: impl Described,
        revision: Revision,
        initial_events_end: bool,
    ) -> Vec<u8> {
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if initial_events_end {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let object = match self.representation.shape {
            Shape::Whole => {
                json!({"kind": kind.name(), "apiVersion": kind.api_version(), "metadata": metadata})
            }
            Shape::Metadata { version } => json!({"kind": "PartialObjectMetadata",
                "apiVersion": version.api_version(), "metadata": metadata}),
            Shape::Table { version, .. } => table(kind, version, &metadata, Vec::new()),
        };
        line("BOOKMARK", object.to_string().as_bytes())
    }

    fn row(
        &self,
        kind: impl Described,
        object: Value,
        version: MetaVersion,
        include: IncludeObject,
    ) -> Value {
        let cells = kind.cells(&object, self.now);
        let object = match include {
            IncludeObject::None => return Value::from_iter([("cells", cells)]),
            IncludeObject::Object => object,
            IncludeObject::Metadata => metadata(version.api_version(), object),
        };
        Value::from_iter([("cells", cells), ("object", object)])
    }

    fn print(&self, value: &Value) -> Vec<u8> {
        match self.representation.format {
            // `to_string` would take twice as long.
            Format::Json => serde_json::to_vec(value).expect("a value is valid JSON"),
            // If the YAML printer fails, the result is JSON, which is valid YAML.
            Format::Yaml => serde_saphyr::to_string(value).unwrap_or_else(|_| value.to_string()).into_bytes(),
        }
    }
}

/// Builds a Kubernetes `Table`. It avoids `json!`, which would copy all rows.
fn table(kind: impl Described, version: MetaVersion, metadata: &Value, rows: Vec<Value>) -> Value {
    Value::from_iter([
        ("kind", "Table".into()),
        ("apiVersion", version.api_version().into()),
        ("metadata", metadata.clone()),
        ("columnDefinitions", kind.column_definitions()),
        ("rows", Value::Array(rows)),
    ])
}

/// `{"type":…,"object":…}` and the newline that ends it.
pub(crate) fn line(event: &str, object: &[u8]) -> Vec<u8> {
    let mut line = Vec::with_capacity(object.len() + 40);
    line.extend_from_slice(b"{\"type\":\"");
    line.extend_from_slice(event.as_bytes());
    line.extend_from_slice(b"\",\"object\":");
    line.extend_from_slice(object);
    line.extend_from_slice(b"}\n");
    line
}

/// The stored bytes with `resourceVersion` inserted.
fn plain(stored: Stored<'_>) -> Result<Vec<u8>, Unreadable> {
    let mut out = Vec::with_capacity(stored.value.len() + VERSION_FIELD_BYTES);
    append_plain(&mut out, stored)?;
    Ok(out)
}

/// Room for `"resourceVersion":"18446744073709551615",`.
const VERSION_FIELD_BYTES: usize = 48;

fn append_plain(out: &mut Vec<u8>, stored: Stored<'_>) -> Result<(), Unreadable> {
    match metadata_start(stored) {
        _ if stored.revision == Revision::ZERO => out.extend_from_slice(stored.value),
        Some(at) => {
            out.extend_from_slice(&stored.value[..at]);
            out.extend_from_slice(b"\"resourceVersion\":\"");
            out.extend_from_slice(stored.revision.to_string().as_bytes());
            out.extend_from_slice(b"\",");
            out.extend_from_slice(&stored.value[at..]);
        }
        // Another program has written it, with its fields in another order.
        None => out.extend_from_slice(parse(stored)?.to_string().as_bytes()),
    }
    Ok(())
}

/// Where the first field of `metadata` begins, if the value begins as the registry writes it. The registry never stores
/// a `resourceVersion`, so the inserted one is the only one.
fn metadata_start(stored: Stored<'_>) -> Option<usize> {
    let parts = [
        r#"{"kind":""#,
        stored.kind.name(),
        r#"","apiVersion":""#,
        stored.kind.api_version(),
        r#"","metadata":{"#,
    ];
    let mut rest = stored.value;
    for part in parts {
        rest = rest.strip_prefix(part.as_bytes())?;
    }
    rest.starts_with(b"\"").then_some(stored.value.len() - rest.len())
}

fn plain_list<'a>(
    kind: Kind,
    list: &ListMetadata,
    stored: impl Iterator<Item = Stored<'a>>,
    bytes: usize,
) -> Result<Vec<u8>, Unreadable> {
    let (count, _) = stored.size_hint();
    let mut out = Vec::with_capacity(bytes + count * VERSION_FIELD_BYTES + 160);
    out.extend_from_slice(
        format!(
            r#"{{"kind":"{}","apiVersion":"{}","metadata":{},"items":["#,
            kind.list_name(),
            kind.api_version(),
            list.value()
        )
        .as_bytes(),
    );
    for (index, stored) in stored.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        append_plain(&mut out, stored)?;
    }
    out.extend_from_slice(b"]}");
    Ok(out)
}

fn list_of(kind: &str, api_version: &str, list: &ListMetadata, items: Value) -> Value {
    json!({"kind": kind, "apiVersion": api_version, "metadata": list.value(), "items": items})
}

/// The object with its `resourceVersion`.
pub(crate) fn parse(stored: Stored<'_>) -> Result<Value, Unreadable> {
    let unreadable = |reason: String| Unreadable { kind: stored.kind, reason };
    let mut object: Value =
        serde_json::from_slice(stored.value).map_err(|error| unreadable(error.to_string()))?;
    let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
    let metadata = metadata.ok_or_else(|| unreadable("it has no metadata".to_owned()))?;
    if stored.revision != Revision::ZERO {
        metadata.insert("resourceVersion".to_owned(), Value::from(stored.revision.to_string()));
    }
    Ok(object)
}

fn metadata(api_version: &str, mut object: Value) -> Value {
    Value::from_iter([
        ("kind", "PartialObjectMetadata".into()),
        ("apiVersion", api_version.into()),
        ("metadata", object["metadata"].take()),
    ])
}

impl From<Unreadable> for ApiError {
    fn from(error: Unreadable) -> ApiError {
        Status::internal(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &[u8] = br#"{"kind":"Tier","apiVersion":"projectcalico.org/v3","metadata":{"name":"t","labels":{"a":"b"}},"spec":{"order":10}}"#;
    const FOREIGN: &[u8] =
        br#"{"apiVersion":"projectcalico.org/v3","kind":"Tier","metadata":{"name":"t"},"spec":{"order":10}}"#;

    fn renderer(shape: Shape, format: Format) -> Renderer {
        Renderer { representation: Representation { shape, format }, now: OffsetDateTime::UNIX_EPOCH }
    }

    fn stored(value: &[u8]) -> Stored<'_> {
        Stored { kind: Kind::Tier, value, revision: Revision(7) }
    }

    fn value(bytes: Vec<u8>) -> Value {
        serde_json::from_slice(&bytes).unwrap()
    }

    #[test]
    fn unparsed_object_equals_the_parsed_one() {
        let renderer = renderer(Shape::Whole, Format::Json);
        for bytes in [OWN, FOREIGN] {
            let object = renderer.object(stored(bytes)).unwrap();
            assert_eq!(value(object), parse(stored(bytes)).unwrap());
        }
        assert!(metadata_start(stored(OWN)).is_some());
        assert!(metadata_start(stored(FOREIGN)).is_none());
    }

    #[test]
    fn invalid_stored_value_is_an_error() {
        let renderer = renderer(Shape::Whole, Format::Json);
        for bytes in [&b""[..], b"null", b"{}", b"\xff"] {
            assert!(renderer.object(stored(bytes)).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn empty_list_has_items() {
        let list = renderer(Shape::Whole, Format::Json).list(Kind::Tier, &Revision(9).into(), &[]).unwrap();
        assert_eq!(
            value(list),
            json!({"kind": "TierList", "apiVersion": "projectcalico.org/v3",
                "metadata": {"resourceVersion": "9"}, "items": []})
        );
    }

    #[test]
    fn json_and_yaml_lists_are_equal() {
        let record = Record {
            key: "k".into(),
            value: OWN.into(),
            create_revision: Revision(3),
            mod_revision: Revision(7),
            version: 1,
        };
        let records = [record.clone(), record];
        let list =
            |format| renderer(Shape::Whole, format).list(Kind::Tier, &Revision(9).into(), &records).unwrap();
        let json = value(list(Format::Json));
        let yaml: Value = serde_saphyr::from_str(std::str::from_utf8(&list(Format::Yaml)).unwrap()).unwrap();
        assert_eq!(json, yaml);
        assert_eq!(json["items"][1]["metadata"]["resourceVersion"], "7");
    }

    #[test]
    fn table_rows_have_metadata() {
        let shape = Shape::Table { version: MetaVersion::V1, include: IncludeObject::Metadata };
        let table = value(renderer(shape, Format::Json).object(stored(OWN)).unwrap());
        assert_eq!(table["kind"], "Table");
        assert_eq!(table["apiVersion"], "meta.k8s.io/v1");
        assert_eq!(table["metadata"]["resourceVersion"], "7");
        assert_eq!(table["rows"][0]["cells"], json!(["t", 10, null, null]));
        assert_eq!(table["rows"][0]["object"]["metadata"]["labels"], json!({"a": "b"}));
        assert_eq!(table["rows"][0]["object"].get("spec"), None);
    }

    #[test]
    fn bookmark_has_the_watched_kind() {
        let bookmark = value(renderer(Shape::Whole, Format::Json).bookmark(Kind::Tier, Revision(5), false));
        assert_eq!(
            bookmark,
            json!({"type": "BOOKMARK", "object": {"kind": "Tier", "apiVersion": "projectcalico.org/v3",
                "metadata": {"resourceVersion": "5", "creationTimestamp": null}}})
        );
        let shape = Shape::Table { version: MetaVersion::V1, include: IncludeObject::None };
        let bookmark = value(renderer(shape, Format::Json).bookmark(Kind::Tier, Revision(5), true));
        assert_eq!(bookmark["object"]["rows"], json!([]));
        assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    }

    #[test]
    fn event_is_one_line() {
        let event = renderer(Shape::Whole, Format::Json).event(EventType::Deleted, stored(OWN)).unwrap();
        assert_eq!(event.iter().filter(|byte| **byte == b'\n').count(), 1);
        assert_eq!(event.last(), Some(&b'\n'));
        let event = value(event);
        assert_eq!(event["type"], "DELETED");
        assert_eq!(event["object"]["metadata"]["resourceVersion"], "7");
    }
}
