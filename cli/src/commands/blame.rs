//! `blame`: shows for each line of an object which change wrote it, with its author and reason.

use appliance_resources::{ChangeOperation, Kind, ObjectChange, ResourceKey, Revision, RevisionSpec, yaml};
use serde_json::{Value, json};
use similar::{DiffOp, TextDiff};

use crate::args::Blame;
use crate::client::api_path::object_path;
use crate::commands::diff::DIFF_TIMEOUT;
use crate::commands::history::parse_subject;
use crate::commands::past::{Revisions, Subject};
use crate::environment::Environment;
use crate::error::cause;
use crate::exit::{CommandError, ExitStatus};
use crate::object;
use crate::output::table::Table;
use crate::response::decode;

/// Upper limit for the versions that are compared. Older lines are shown without an author.
const VERSIONS_MAX: usize = 200;

/// A version of the object, and the revision that wrote it. The first version can be older than the history.
struct Version {
    object: Value,
    revision: Option<Revision>,
}

pub(crate) async fn run(args: &Blame, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let Subject::Object(target) = parse_subject(&args.words, args.namespace.as_deref())? else {
        return Err("blame needs a kind and a name".into());
    };
    let client = env.client()?;
    let failed = |error| CommandError::from(cause("get", &target, &error));

    // Walk back through the history. `older` is the version before those found so far, and null once the creation is reached.
    let mut older = client.get(&object_path(&target)).await.map_err(failed)?;
    let mut versions = Vec::new();
    let mut revisions = Revisions::new(&client, &Subject::Object(target.clone()));
    while versions.len() < VERSIONS_MAX
        && !older.is_null()
        && let Some(revision) = revisions.next().await?
    {
        let key = ResourceKey::global(Kind::Revision, object::name(&revision));
        let mut whole: Revision = decode(&client.get(&object_path(&key)).await.map_err(failed)?)?;
        let changes = std::mem::take(&mut whole.spec.changes);
        let Some(change) = changes.into_iter().find(|change| is_change_of(change, &target)) else {
            continue;
        };
        let (before, after) = (Value::from(change.before), Value::from(change.after));
        // Stop at a gap, because the history does not keep all versions of large objects.
        let continues_history = if versions.is_empty() { !after.is_null() } else { after == older };
        let lacks_earlier_version = before.is_null() && change.operation != ChangeOperation::Created;
        if !continues_history || lacks_earlier_version {
            break;
        }
        versions.push(Version { object: after, revision: Some(whole) });
        older = before;
    }

    if !older.is_null() {
        versions.push(Version { object: older, revision: None });
    }
    versions.reverse();
    let table = table(&versions);
    env.console.out(&table.render());
    env.console.note_json(|| json!({"lines": table.data()}));
    Ok(ExitStatus::Success)
}

fn is_change_of(change: &ObjectChange, target: &ResourceKey) -> bool {
    change.kind == target.kind.name() && change.name == target.name && change.namespace == target.namespace
}

/// The lines of the last version, with the revision that wrote each of them.
fn table(versions: &[Version]) -> Table {
    let lines = |version: &Version| yaml::write(&object::without_volatile_fields(version.object.clone()));

    // Replay the versions from the oldest on. `writers` has, for each line of `before`, the version that wrote it.
    let mut before = String::new();
    let mut writers: Vec<&Version> = Vec::new();
    for version in versions {
        let after = lines(version);
        let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(before.as_str(), after.as_str());
        let mut next = Vec::new();
        for op in diff.ops() {
            match *op {
                DiffOp::Equal { old_index, len, .. } => {
                    next.extend(writers.iter().skip(old_index).take(len).copied());
                }
                other => next.extend(other.new_range().map(|_| version)),
            }
        }
        writers = next;
        before = after;
    }

    let row = |(line, version): (&str, &&Version)| {
        let name = version.revision.as_ref().map_or("older", |revision| &revision.metadata.name);
        let RevisionSpec { time, author, reason, .. } = version.revision.clone().unwrap_or_default().spec;
        vec![name.to_owned(), time, author, reason, line.to_owned()]
    };
    let rows = before.lines().zip(&writers).map(row).collect();
    Table::new(&["REVISION", "TIME", "AUTHOR", "REASON", "LINE"], rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_line_has_the_revision_that_wrote_it() {
        let version = |revision: &str, ports: &[u16]| Version {
            object: json!({"spec": {"order": 1, "ports": ports}}),
            revision: decode(&json!({"metadata": {"name": revision}, "spec": {"author": "ana"}})).ok(),
        };
        let versions = [version("7", &[80]), version("9", &[443, 80]), version("12", &[443, 80, 22])];
        let text = table(&versions).render();
        let found: Vec<(&str, &str)> = text
            .lines()
            .skip(1)
            .filter_map(|line| Some((line.split_whitespace().next()?, line.split_whitespace().last()?)))
            .collect();
        assert_eq!(
            found,
            [("7", "spec:"), ("7", "1"), ("7", "ports:"), ("9", "443"), ("7", "80"), ("12", "22")]
        );
    }
}
