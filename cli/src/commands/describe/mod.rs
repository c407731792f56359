//! `describe`: shows one object, what it selects, and which hosts enforce it at which revision.
//!
//! The fields of a kind decide what is shown, not its name: an object with `spec.interfaceName` is an endpoint, one with rules and
//! a selector a policy, one with `spec.nets` a set. `relations` finds the objects that belong together, `enforcement` reads the
//! reports of the nodes, and `addresses` what hosts report about their interfaces.

mod addresses;
mod enforcement;
mod relations;

use appliance_resources::compact::CompactSort;
use appliance_resources::{Kind, ResourceKey, yaml};
use serde_json::{Value, json};

use crate::args::Describe;
use crate::client::Client;
use crate::client::api_path::{collection_path, object_path, with_query};
use crate::commands::{kind, kind_and_names};
use crate::environment::Environment;
use crate::error::{ClientError, own_cause};
use crate::exit::{CommandError, ExitStatus};
use crate::object::{self, NamespaceFlags, pairs, text};
use crate::output::table::Table;
use enforcement::Reports;
use relations::Objects;

/// The width of the names at the start of a line.
const NAME_COLUMNS: usize = 13;

pub(crate) async fn run(args: &Describe, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (word, names) = kind_and_names(&args.words)?;
    let kind = kind(word)?;
    if names.is_empty() {
        return Err(format!("specify the name of a {}", kind.name()).into());
    }
    let namespaces = NamespaceFlags::without_all(args.namespace.as_deref());
    let targets = names.iter().map(|name| namespaces.target_of_name(kind, name));
    let targets = targets.collect::<Result<Vec<_>, _>>()?;
    let reader = Reader { client: env.client()?, stale: args.stale };
    let mut status = ExitStatus::Success;
    for (index, target) in targets.iter().enumerate() {
        let mut data = json!({});
        match describe(&reader, target, &mut data).await {
            Ok(text) => {
                env.console.out(&format!("{}{text}", if index == 0 { "" } else { "\n" }));
                env.console.push_json("items", || data);
            }
            Err(error) if error.is_connection() => return Err(error.into()),
            Err(error) => {
                env.console.err(own_cause("get", target, &error).then("\n"));
                status = ExitStatus::Failure;
            }
        }
    }
    Ok(status)
}

/// Reads objects: the latest state, or with `--stale` the node's local copy.
struct Reader {
    client: Client,
    stale: bool,
}

impl Reader {
    async fn get(&self, path: &str) -> Result<Value, ClientError> {
        self.client.get(&with_query(path, &[("resourceVersion", self.stale.then_some("0"))])).await
    }

    /// The objects of all kinds that have these fields.
    async fn with_fields(&self, fields: &[&str]) -> Result<Objects, ClientError> {
        let mut found = Vec::new();
        for kind in Kind::ALL.iter().filter(|kind| fields.iter().all(|field| kind.has_field(field))) {
            let list = self.get(&collection_path(*kind, None)).await?;
            found.extend(object::items(&list).iter().map(|object| (*kind, object.clone())));
        }
        Ok(found)
    }
}

/// Returns the text. `data` gets the same for `--json`: the object, and the rows of its tables by their titles.
async fn describe(reader: &Reader, target: &ResourceKey, data: &mut Value) -> Result<String, ClientError> {
    let object = reader.get(&object_path(target)).await?;
    let kind = target.kind;
    let has = |fields: &[&str]| fields.iter().all(|field| kind.has_field(field));
    let mut text = general(kind, &object);

    data["object"] = object.clone();
    let node = if kind == Kind::Node { target.name.clone() } else { object::text(&object, "/spec/node") };
    if !node.is_empty() {
        let report = reader.get(&object_path(&ResourceKey::global(Kind::NodeReport, node))).await;
        data["report"] = report.unwrap_or_default()["status"].take();
    }
    let mut table = |title: &str, headings: &[&str], rows: Vec<Vec<String>>| {
        data["tables"][title] = Table::new(headings, rows.clone()).data();
        table(title, headings, rows)
    };

    let is_staged_policy = kind.enforced_kind().is_some();
    if is_staged_policy {
        let reports = Reports::new(&reader.get(&collection_path(Kind::NodeReport, None)).await?);
        return Ok(text + &table("Would deny", &["NODE", "PACKETS"], reports.staged(target)));
    }

    // A kind with a note has no effect on packets, so there is nothing to add.
    if kind.note().is_some() {
        return Ok(text);
    }
    if kind == Kind::Node {
        let reports = Reports::new(&reader.get(&collection_path(Kind::NodeReport, None)).await?);
        return Ok(text + &reports.uncovered(&target.name));
    }
    if has(relations::TIER) {
        let policies = reader.with_fields(relations::POLICY).await?;
        let rows = relations::policies_of_tier(&policies, &object);
        return Ok(text + &table("Policies", &["POLICY", "ORDER"], rows));
    }

    let related = [relations::ENDPOINT, relations::POLICY, relations::SET, relations::PROFILE];
    if !related.into_iter().any(has) {
        return Ok(text);
    }
    let reports = Reports::new(&reader.get(&collection_path(Kind::NodeReport, None)).await?);
    if has(relations::ENDPOINT) {
        if has(&["spec.expectedIPs"]) {
            text += &addresses::describe(reader, &object).await?;
        }
        let policies = reader.with_fields(relations::POLICY).await?;
        return Ok(text + &reports.endpoint(target, &object, &policies));
    }

    let endpoints = reader.with_fields(relations::ENDPOINT).await?;
    let profiles = reader.with_fields(relations::PROFILE).await?;
    if has(relations::SET) {
        let policies = reader.with_fields(relations::POLICY).await?;
        let users = relations::policies_with_set(&policies, &object);
        text += &table("Used by", &["POLICY", "RULES"], users.iter().map(|user| user.row()).collect());
        let hosts = users.iter().flat_map(|user| {
            let selected = relations::selected(&endpoints, &profiles, user.kind, user.policy);
            reports.endpoints(user.kind, user.policy, &object, &selected)
        });
        // This table has one row per node, so drop the first column, which is the endpoint.
        let mut hosts: Vec<_> = hosts.map(|mut row| row.split_off(1)).collect();
        hosts.compact_sort();
        hosts.dedup_by(|a, b| a[0] == b[0]);
        return Ok(text + &table("Enforced by", &["NODE", "ENFORCED", "REVISION", "REASON"], hosts));
    }

    let selected = relations::selected(&endpoints, &profiles, kind, &object);
    let rows = reports.endpoints(kind, &object, &object, &selected);
    Ok(text + &table("Selects", &["ENDPOINT", "NODE", "ENFORCED", "REVISION", "REASON"], rows))
}

/// What every object has: its metadata and its fields.
fn general(kind: Kind, object: &Value) -> String {
    let mut lines = line("Name", &[object::name(object).to_string()]);
    lines += &line("Namespace", &[text(object, "/metadata/namespace")]);
    lines += &line("Kind", &[kind.name().to_string()]);
    lines += &line("Note", &[kind.note().unwrap_or_default()]);
    lines += &line("Labels", &pairs(object, "/metadata/labels"));
    lines += &line("Annotations", &pairs(object, "/metadata/annotations"));
    lines += &line("Created", &[text(object, "/metadata/creationTimestamp")]);
    lines += &line("Revision", &[object::version(object).to_string()]);
    for (name, title) in [("spec", "Spec"), ("status", "Status")] {
        let fields =
            object.get(name).filter(|fields| fields.as_object().is_some_and(|fields| !fields.is_empty()));
        lines += &fields.map(|fields| block(title, &yaml::write(fields))).unwrap_or_default();
    }
    lines
}

/// A name and its values, one on each line. Without a value there is no line.
fn line(name: &str, values: &[String]) -> String {
    let values = values.iter().filter(|value| !value.is_empty()).enumerate();
    let names = |index| if index == 0 { format!("{name}:") } else { String::new() };
    values.map(|(index, value)| format!("{:NAME_COLUMNS$}{value}\n", names(index))).collect()
}

/// A title with an indented text below it.
fn block(title: &str, text: &str) -> String {
    let lines = text.lines().filter(|line| !line.is_empty()).map(|line| format!("  {}\n", line.trim_end()));
    format!("{title}:\n{}", lines.collect::<String>())
}

fn table(title: &str, headings: &[&str], rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() {
        return line(title, &["nothing".to_string()]);
    }
    block(title, &Table::new(headings, rows).render())
}
