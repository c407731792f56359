//! `get -w`: prints the objects, then a row for each change.
//!
//! After an error the watch continues on the next server. The command ends after too many errors in a row.

use std::time::Duration;

use appliance_resources::{Column, Kind, ResourceKey, yaml};
use serde_json::{Value, json};

use super::watch_state::{ChangeKind, EventResult, State, StreamEnd, Watch};
use crate::args::Get;
use crate::client::api_path::{collection_of, collection_path, with_query};
use crate::client::{Client, EventStream};
use crate::commands::get::{self, Query};
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::object;
use crate::output::table::{Table, line, widen};
use crate::output::{Format, json as json_text};

/// Upper limit for failed attempts in a row. It is high, because the node may be restarting.
const RECONNECTS_MAX: u32 = 60;
/// Pause before the watch continues, to limit the load on a node that closes every watch at once.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// The watched collection and its selectors.
struct Collection {
    path: String,
    labels: Option<String>,
    fields: Option<String>,
}

pub(super) async fn run(
    args: &Get,
    format: &Format,
    query: &Query,
    client: &Client,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let collection = collection(args, query);
    let mut printer = Printer::new(args, format, query.kind());
    let mut watch = Watch::new();
    let mut stream = None;
    let mut failures = 0;
    while !env.console.is_closed() {
        match step(client, &collection, &mut watch, &mut stream, &mut printer, env).await {
            Ok(()) => failures = 0,
            Err(error) if failures < RECONNECTS_MAX && printer.started && can_recover(&error) => {
                failures += 1;
                tracing::warn!(%error, failures, "watch interrupted");
                stream = None;
                // All servers have the same revisions, so the next one can continue.
                client.switch_server().await;
                watch.on_end(if error.is_expired() { StreamEnd::Expired } else { StreamEnd::Closed });
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(ExitStatus::Success)
}

/// A single object is watched as a collection with a selector for its name.
fn collection(args: &Get, query: &Query) -> Collection {
    match query {
        Query::One(target @ ResourceKey { name, .. }) => Collection {
            path: collection_of(target),
            labels: None,
            fields: Some(format!("metadata.name={name}")),
        },
        Query::List { kind, namespace } => Collection {
            path: collection_path(*kind, namespace.as_deref()),
            labels: args.labels.requirements(),
            fields: args.field_selector.clone(),
        },
    }
}

/// Whether a further attempt can succeed.
fn can_recover(error: &ClientError) -> bool {
    match error {
        ClientError::Api(api) => matches!(api.code, 410 | 429 | 500..),
        ClientError::SocketDenied(_) | ClientError::Credentials(_) | ClientError::InvalidResponse(_) => false,
        _ => true,
    }
}

/// Sends the request that the state needs next, or reads one event.
async fn step(
    client: &Client,
    collection: &Collection,
    watch: &mut Watch,
    stream: &mut Option<EventStream>,
    printer: &mut Printer,
    env: &mut Environment,
) -> Result<(), ClientError> {
    let selectors =
        [("labelSelector", collection.labels.as_deref()), ("fieldSelector", collection.fields.as_deref())];
    match (watch.state().clone(), stream.as_mut()) {
        (State::Empty, _) => {
            let list = client.get(&with_query(&collection.path, &selectors)).await?;
            printer.print(env, watch.on_list(&list));
        }
        (State::Watching { .. }, Some(open)) => match open.next().await? {
            Some(event) => match watch.on_event(&event) {
                EventResult::Changed(change, object) => printer.print(env, vec![(change, object)]),
                EventResult::Unchanged => {}
                EventResult::Ended(end, message) => {
                    tracing::info!(message, "the node ended the watch");
                    *stream = None;
                    watch.on_end(end);
                }
            },
            None => {
                *stream = None;
                watch.on_end(StreamEnd::Closed);
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        },
        (State::Watching { .. }, None) => watch.on_end(StreamEnd::Closed),
        (State::Listed { resource_version }, _) => {
            let options = [
                ("watch", Some("true")),
                ("allowWatchBookmarks", Some("true")),
                ("resourceVersion", Some(resource_version.as_str())),
            ];
            let path = with_query(&collection.path, &[options.as_slice(), &selectors].concat());
            *stream = Some(client.watch(&path).await?);
            watch.on_open();
        }
    }
    Ok(())
}

/// Prints changes in one format. The first changes are the listed objects, with the header of the table.
struct Printer {
    format: Format,
    kind: Kind,
    /// Whether each change is shown with its event type (`--output-watch-events`).
    events: bool,
    managed_fields: bool,
    columns: Vec<Column>,
    widths: Vec<usize>,
    sort_by: Option<String>,
    /// Whether the first list has been printed.
    started: bool,
}

impl Printer {
    fn new(args: &Get, format: &Format, kind: Kind) -> Printer {
        Printer {
            format: format.clone(),
            kind,
            events: args.output_watch_events,
            managed_fields: args.show_managed_fields,
            columns: get::columns_of(format, kind, get::ExtraColumns::of(args)),
            widths: Vec::new(),
            sort_by: args.sort_by.clone(),
            started: false,
        }
    }

    fn print(&mut self, env: &mut Environment, mut changes: Vec<(ChangeKind, Value)>) {
        for (_, object) in &mut changes {
            if !self.managed_fields {
                object::remove_managed_fields(object);
            }
            get::add_default_order(self.kind, object);
        }
        let text = if self.started { self.changes(&changes) } else { self.first(changes) };
        self.started = true;
        if !text.is_empty() {
            env.console.out(&text);
        }
    }

    /// The objects at the start of the watch, sorted as by `get`.
    fn first(&mut self, changes: Vec<(ChangeKind, Value)>) -> String {
        let mut list = get::list_of(changes.into_iter().map(|(_, object)| object).collect());
        get::sort(&mut list, self.kind, self.sort_by.as_deref());
        let changes: Vec<_> =
            object::items(&list).iter().map(|object| (ChangeKind::Added, object.clone())).collect();
        if !self.is_table() {
            return self.changes(&changes);
        }
        let headings = self.columns.iter().map(|column| column.heading);
        let headings: Vec<&str> = self.events.then_some("EVENT").into_iter().chain(headings).collect();
        let rows = changes.iter().map(|(change, object)| self.row(*change, object)).collect();
        let table = Table::new(&headings, rows);
        self.widths = table.widths();
        if self.events {
            // The column must have room for the longest event.
            widen(&mut self.widths[..1], &[ChangeKind::Modified.as_str().to_string()]);
        }
        table.render_without_end(&self.widths)
    }

    fn changes(&mut self, changes: &[(ChangeKind, Value)]) -> String {
        changes.iter().map(|(change, object)| self.change(*change, object)).collect()
    }

    fn change(&mut self, change: ChangeKind, object: &Value) -> String {
        let shown = || {
            if self.events { json!({"type": change.as_str(), "object": object}) } else { object.clone() }
        };
        match self.format {
            Format::Yaml => format!("---\n{}", yaml::write(&shown())),
            Format::Json => json_text::render(&shown()),
            Format::Name => get::name_line(self.kind, object),
            _ => {
                let row = self.row(change, object);
                widen(&mut self.widths, &row);
                line(&row, &self.widths)
            }
        }
    }

    fn row(&self, change: ChangeKind, object: &Value) -> Vec<String> {
        let event = self.events.then(|| change.as_str().to_string());
        event.into_iter().chain(get::row(&self.columns, object)).collect()
    }

    fn is_table(&self) -> bool {
        !matches!(self.format, Format::Yaml | Format::Json | Format::Name)
    }
}
