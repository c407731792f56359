//! `get`: prints stored objects, as calicoctl does. With `-w`, the module `watch` goes on to print their changes, driven by the state
//! machine in `watch_state`.
//!
//! If some of the named objects do not exist, the others are still shown.

mod watch;
mod watch_state;

use std::cmp::Ordering;
use std::collections::BTreeSet;

use appliance_resources::compact::CompactSort;
use appliance_resources::kinds::tier::DEFAULT_TIER_ORDER;
use appliance_resources::{Column, Kind, Message, ResourceKey, yaml};
use serde_json::{Value, json};

use crate::args::Get;
use crate::client::Client;
use crate::client::api_path::{collection_path, object_path, with_query};
use crate::commands::past;
use crate::commands::{kind, kind_and_names};
use crate::enforcement::node_reports::has_problem;
use crate::environment::Environment;
use crate::error::{ClientError, cause};
use crate::exit::{CommandError, ExitStatus};
use crate::field_names;
use crate::manifest;
use crate::object::{self, NamespaceFlags};
use crate::output::columns;
use crate::output::table::Table;
use crate::output::{Format, go_template, json as json_text};

/// The first AS number for private use.
const DEFAULT_AS_NUMBER: &str = "64512";

/// One object or one list.
#[derive(Clone, Debug)]
pub(super) enum Query {
    One(ResourceKey),
    List { kind: Kind, namespace: Option<String> },
}

/// The columns that flags add to a table.
#[derive(Clone, Copy, Default)]
pub(super) struct ExtraColumns {
    namespace: bool,
    labels: bool,
}

impl ExtraColumns {
    pub(super) fn of(args: &Get) -> ExtraColumns {
        ExtraColumns {
            namespace: args.input.namespace.is_some() || args.all_namespaces,
            labels: args.show_labels,
        }
    }
}

/// The result of one query: an object, or a list object.
struct Found {
    kind: Kind,
    object: Value,
}

pub(crate) async fn run(args: &Get, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let format = if env.console.take_json_flag() { Format::Json } else { Format::parse(&args.output)? };
    let Some(queries) = queries(args, env)? else { return Ok(ExitStatus::Success) };
    check_fields(args, &format, &queries)?;

    if args.watch {
        if format.is_template() {
            return Err("-w cannot be combined with a template".into());
        }
        let [query] = queries.as_slice() else {
            return Err("-w needs exactly one name or one list".into());
        };
        let client = env.client()?;
        return watch::run(args, &format, query, &client, env).await;
    }
    let client = env.client()?;
    let at = match &args.at {
        Some(at) => Some(past::find_revision(&client, at, env).await?),
        None => None,
    };

    let (mut found, mut causes) = (Vec::new(), Vec::new());
    for query in &queries {
        match fetch(&client, args, query, at).await {
            Ok(object) => found.push(Found { kind: query.kind(), object }),
            Err(error) if error.is_connection() => return Err(error.into()),
            Err(error) => causes.push(query.cause(&error)),
        }
    }

    if args.export {
        for Found { object, .. } in &mut found {
            for item in object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
                *item = object::without_cluster_fields(item.take());
            }
            *object = object::without_cluster_fields(object.take());
        }
    }

    let as_number = match &format {
        Format::GoTemplate(text) if go_template::uses_config(text) => default_as_number(&client).await,
        _ => String::new(),
    };
    env.console.has_template = format.is_template();
    env.console.out(&render(&format, &found, &as_number, ExtraColumns::of(args))?);
    if format == Format::Wide {
        let notes: BTreeSet<String> = found.iter().filter_map(|found| found.kind.note()).collect();
        notes.iter().for_each(|note| env.console.err(format!("Note: {note}\n")));
    }
    causes.iter().for_each(|cause| env.console.err(cause.clone().then("\n")));
    Ok(if causes.is_empty() { ExitStatus::Success } else { ExitStatus::Failure })
}

/// The AS number of nodes without their own, as calicoctl finds it.
async fn default_as_number(client: &Client) -> String {
    let target = ResourceKey::global(Kind::BGPConfiguration, "default");
    let number = match client.get(&object_path(&target)).await {
        Ok(configuration) => object::text(&configuration, "/spec/asNumber"),
        Err(error) if error.is_not_found(&target) => String::new(),
        Err(_) => "unknown".to_string(),
    };
    if number.is_empty() { DEFAULT_AS_NUMBER.to_string() } else { number }
}

impl Query {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Query::One(target) => target.kind,
            Query::List { kind, .. } => *kind,
        }
    }

    fn cause(&self, error: &ClientError) -> Message {
        match self {
            Query::One(target) => cause("get", target, error),
            Query::List { kind, namespace } => {
                let target = ResourceKey { kind: *kind, namespace: namespace.clone(), name: String::new() };
                match error {
                    ClientError::Api(api) if matches!(api.code, 400 | 404) => api.message.clone(),
                    _ => cause("list", &target, error),
                }
            }
        }
    }
}

/// The queries that the arguments or the manifests describe. `None` for empty input with `--skip-empty`.
fn queries(args: &Get, env: &mut Environment) -> Result<Option<Vec<Query>>, CommandError> {
    let namespaces =
        NamespaceFlags { namespace: args.input.namespace.as_deref(), all_namespaces: args.all_namespaces };
    let selects = args.labels.requirements().is_some() || args.field_selector.is_some();
    if args.input.filename.is_some() {
        if !args.words.is_empty() || selects {
            return Err("a kind, names and selectors cannot be combined with --filename".into());
        }
        let manifests = manifest::read_without_warnings(&args.input, env)?;
        let query = |manifest: manifest::Manifest| match manifest.target {
            ResourceKey { kind, namespace, name } if name.is_empty() => Query::List { kind, namespace },
            target => Query::One(target),
        };
        return Ok(manifests.map(|manifests| manifests.into_iter().map(query).collect()));
    }
    let (word, names) = kind_and_names(&args.words)?;
    let failed = |cause: Message| CommandError::from(cause).context("failed to get resources: ");
    let kind = kind(word).map_err(failed)?;
    if names.is_empty() {
        return Ok(Some(vec![Query::List { kind, namespace: namespaces.namespace_of_list(kind)? }]));
    }
    if selects {
        return Err("selectors cannot be combined with names".into());
    }
    let named = |name: &String| match namespaces.target_of_name(kind, name) {
        Err(cause) if name.is_empty() => Err(failed(cause.into())),
        result => result.map(Query::One).map_err(CommandError::from),
    };
    names.iter().map(named).collect::<Result<_, _>>().map(Some)
}

/// Rejects unknown headings, and unknown fields in `--sort-by`, before the first request.
fn check_fields(args: &Get, format: &Format, queries: &[Query]) -> Result<(), CommandError> {
    for kind in queries.iter().map(Query::kind) {
        if let Format::CustomColumns(headings) = format {
            columns::named(kind, headings)?;
        }
        if let Some(path) = args.sort_by.as_deref().filter(|path| !kind.has_field(field_path(path))) {
            field_names::find(kind, field_path(path))?;
            return Err(format!("{} has no field {path}; an example is .metadata.name", kind.name()).into());
        }
    }
    Ok(())
}

/// Converts `{.spec.order}` and `.spec.order`, as kubectl accepts them, into `spec.order`.
fn field_path(path: &str) -> &str {
    path.trim_start_matches('{').trim_end_matches('}').trim_start_matches('.')
}

async fn fetch(client: &Client, args: &Get, query: &Query, at: Option<u64>) -> Result<Value, ClientError> {
    let stale = args.stale.then_some("0");
    let mut result = match query {
        Query::One(target) => {
            let mut object = match at {
                Some(revision) => past::object_at(client, target, revision).await?,
                None => client.get(&with_query(&object_path(target), &[("resourceVersion", stale)])).await?,
            };
            add_default_order(target.kind, &mut object);
            object
        }
        Query::List { kind, namespace } => {
            let labels = args.labels.requirements();
            let parameters = [
                ("labelSelector", labels.as_deref()),
                ("fieldSelector", args.field_selector.as_deref()),
                ("resourceVersion", stale),
            ];
            let path = with_query(&collection_path(*kind, namespace.as_deref()), &parameters);
            let mut list = match at {
                Some(revision) => {
                    past::list_at(client, *kind, namespace.as_deref(), revision, &parameters).await?
                }
                None => client.get(&path).await?,
            };
            if let Some(Value::Array(items)) = list.get_mut("items") {
                items.iter_mut().for_each(|item| add_default_order(*kind, item));
            }
            sort(&mut list, *kind, args.sort_by.as_deref());
            list
        }
    };
    if !args.show_managed_fields {
        object::remove_managed_fields(&mut result);
    }
    Ok(result)
}

/// Adds the order with which a tier without one is evaluated, as calicoctl does.
pub(super) fn add_default_order(kind: Kind, object: &mut Value) {
    if kind == Kind::Tier && object["spec"]["order"].is_null() {
        object["spec"]["order"] = json!(DEFAULT_TIER_ORDER as u64);
    }
}

/// Sorts a list by a field. By default tiers are sorted by order, reports with a problem are the first, and other kinds are not
/// sorted.
pub(super) fn sort(list: &mut Value, kind: Kind, by: Option<&str>) {
    if let (Kind::NodeReport, None, Some(Value::Array(reports))) = (kind, by, list.get_mut("items")) {
        return reports.sort_by_cached_key(|report| !has_problem(report));
    }
    let path = by.or((kind == Kind::Tier).then_some(".spec.order"));
    let (Some(path), Some(Value::Array(items))) = (path, list.get_mut("items")) else { return };
    let pointer: String = field_path(path).split('.').map(|part| format!("/{part}")).collect();
    // The sort is stable: objects with equal values keep the order of the store.
    items.compact_sort_by(|a, b| compare(a.pointer(&pointer), b.pointer(&pointer)));
}

/// Sorts numbers before text, and missing values last. The order must be total, otherwise `sort_by` can panic.
fn compare(a: Option<&Value>, b: Option<&Value>) -> Ordering {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_string);
    // `Greater` if only `b` has a value, so that the one with the value comes first.
    let present_first = |a_is_present: bool, b_is_present: bool| b_is_present.cmp(&a_is_present);
    match (a.filter(|value| !value.is_null()), b.filter(|value| !value.is_null())) {
        (Some(a), Some(b)) => match (a.as_f64(), b.as_f64()) {
            (Some(a), Some(b)) => a.total_cmp(&b),
            (None, None) => text(a).cmp(&text(b)),
            (a, b) => present_first(a.is_some(), b.is_some()),
        },
        (a, b) => present_first(a.is_some(), b.is_some()),
    }
}

/// Prints a list in a format.
pub(super) fn render_list(format: &Format, kind: Kind, items: Vec<Value>) -> Result<String, String> {
    render(format, &[Found { kind, object: list_of(items) }], "", ExtraColumns::default())
}

/// Prints all results in one format.
fn render(format: &Format, found: &[Found], as_number: &str, extra: ExtraColumns) -> Result<String, String> {
    let whole = || match found {
        [single] => single.object.clone(),
        several => Value::Array(several.iter().map(|result| result.object.clone()).collect()),
    };
    let text = match format {
        // calicoctl prints `null` here.
        _ if found.is_empty() => String::new(),
        Format::Yaml => yaml::write(&whole()),
        Format::Json => json_text::render(&whole()),
        Format::Name => {
            found.iter().flat_map(Found::members).map(|(kind, object)| name_line(kind, object)).collect()
        }
        Format::GoTemplate(text) => {
            let results: Vec<_> = found.iter().map(|result| (result.kind, &result.object)).collect();
            go_template::render(text, &results, as_number)?
        }
        _ => found.iter().map(|result| table(format, result, extra).render()).collect(),
    };
    Ok(text)
}

impl Found {
    fn members(&self) -> Vec<(Kind, &Value)> {
        match self.object.get("items") {
            Some(_) => object::items(&self.object).iter().map(|item| (self.kind, item)).collect(),
            None => vec![(self.kind, &self.object)],
        }
    }
}

/// `hostendpoint.projectcalico.org/eth0`, as kubectl prints names.
pub(super) fn name_line(kind: Kind, object: &Value) -> String {
    format!("{}.{}/{}\n", kind.singular(), kind.group(), object::name(object))
}

fn table(format: &Format, found: &Found, extra: ExtraColumns) -> Table {
    let columns = columns_of(format, found.kind, extra);
    let headings: Vec<&str> = columns.iter().map(|column| column.heading).collect();
    Table::new(&headings, found.members().iter().map(|(_, object)| row(&columns, object)).collect())
}

/// The columns of a table format. Unknown headings were rejected before.
pub(super) fn columns_of(format: &Format, kind: Kind, extra: ExtraColumns) -> Vec<Column> {
    let mut columns = match format {
        Format::CustomColumns(headings) => columns::named(kind, headings).unwrap_or_default(),
        other => columns::of(kind, *other == Format::Wide, extra.namespace),
    };
    if extra.labels && columns.iter().all(|column| column.heading != columns::LABELS.heading) {
        columns.push(columns::LABELS);
    }
    columns
}

pub(super) fn row(columns: &[Column], object: &Value) -> Vec<String> {
    columns.iter().map(|column| columns::cell(column, object)).collect()
}

/// A list object with these items.
pub(super) fn list_of(items: Vec<Value>) -> Value {
    json!({"items": items})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(kind: Kind, by: Option<&str>, items: Value) -> Vec<String> {
        let mut list = json!({"items": items});
        sort(&mut list, kind, by);
        object::items(&list).iter().map(|item| object::name(item).to_string()).collect()
    }

    #[test]
    fn tiers_are_sorted_by_order() {
        let tier = |name: &str, order: Value| json!({"metadata": {"name": name}, "spec": {"order": order}});
        let tiers = json!([
            tier("admin", json!(10000)),
            tier("before", json!(100)),
            tier("unset", Value::Null),
            tier("default", json!(1000000.0))
        ]);
        assert_eq!(sorted(Kind::Tier, None, tiers), ["before", "admin", "default", "unset"]);
    }

    #[test]
    fn reports_with_a_problem_are_the_first() {
        let report = |name: &str, status: Value| json!({"metadata": {"name": name}, "status": status});
        let reports = json!([
            report("a", json!({"state": "Enforcing"})),
            report("b", json!({"state": "Failed"})),
            report("c", json!({"state": "Enforcing", "refusals": [{"kind": "Profile", "name": "p"}]})),
            report("d", json!({"state": "Enforcing", "disconnected": "2026-01-01T00:00:00Z"})),
        ]);
        assert_eq!(sorted(Kind::NodeReport, None, reports), ["b", "c", "d", "a"]);
    }

    #[test]
    fn sort_by_accepts_kubectl_paths_and_is_stable() {
        let hep = |name: &str, node: &str| json!({"metadata": {"name": name}, "spec": {"node": node}});
        let items = json!([hep("a", "n2"), hep("b", "n1"), hep("c", "n2"), {"metadata": {"name": "d"}}]);
        for path in [".spec.node", "{.spec.node}", "spec.node"] {
            assert_eq!(sorted(Kind::HostEndpoint, Some(path), items.clone()), ["b", "a", "c", "d"]);
        }
        assert_eq!(sorted(Kind::HostEndpoint, None, items), ["a", "b", "c", "d"]);
    }

    #[test]
    fn numbers_are_sorted_before_text() {
        let policy = |name: &str, port: Value| json!({"metadata": {"name": name}, "spec": {"port": port}});
        let items = json!([
            policy("ten", json!(10)),
            policy("range", json!("80:90")),
            policy("nine", json!(9)),
            policy("none", Value::Null)
        ]);
        let sorted = sorted(Kind::GlobalNetworkPolicy, Some(".spec.port"), items);
        assert_eq!(sorted, ["nine", "ten", "range", "none"]);
    }

    #[test]
    fn names_have_kubectl_format() {
        let object = json!({"metadata": {"name": "eth0"}});
        assert_eq!(name_line(Kind::HostEndpoint, &object), "hostendpoint.projectcalico.org/eth0\n");
        assert_eq!(name_line(Kind::NodeReport, &object), "nodereport.appliance/eth0\n");
    }
}
