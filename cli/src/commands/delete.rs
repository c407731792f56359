//! `delete`: deletes objects by file, by name, by label, or all of a kind.
//!
//! A kind without names deletes nothing. The objects that `--all` and `-l` match are listed, and deleted only with
//! `--yes`.

use appliance_resources::compact::CollectMap;
use appliance_resources::{Kind, ResourceKey};
use serde_json::Value;

use crate::args::{Delete, DryRun};
use crate::client::Client;
use crate::client::api_path::{collection_of, collection_path, with_query};
use crate::commands::batch::{Batch, Guarded};
use crate::commands::trial::start;
use crate::commands::{kind, kind_and_names};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::error::origin::Origin;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest;
use crate::object::{self, NamespaceFlags};
use crate::output::summary::{Effect, Verb};
use crate::write::change::Change;
use crate::write::forecast::Forecast;
use crate::write::gate::Checked;
use crate::write::writer::{WriteError, Writer, Written, check_allowed};

/// One object to delete, and the version that it must have.
struct Deletion {
    target: ResourceKey,
    version: Option<String>,
    origin: Option<Origin>,
}

impl Deletion {
    fn change(&self) -> Change {
        Change { origin: self.origin.clone(), ..Change::deletion(&self.target, self.version.as_deref()) }
    }
}

pub(crate) async fn run(args: &Delete, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let selects = args.all || args.labels.requirements().is_some();
    let deletions = match (&args.input.filename, selects) {
        (Some(_), true) => return Err("--all and -l cannot be combined with --filename".into()),
        (Some(_), false) => match from_file(args, env)? {
            Some(deletions) => deletions,
            None => return Ok(ExitStatus::Success),
        },
        (None, true) => return delete_selected(args, env).await,
        (None, false) => named(args)?,
    };
    let client = if is_client_dry_run(args) { None } else { Some(env.client()?) };
    delete_all(args, &deletions, env, client.as_ref()).await
}

fn from_file(args: &Delete, env: &mut Environment) -> Result<Option<Vec<Deletion>>, CommandError> {
    if !args.words.is_empty() {
        return Err("a kind and names cannot be combined with --filename".into());
    }
    let Some(manifests) = manifest::read_without_warnings(&args.input, env)? else { return Ok(None) };
    let deletions = manifests.into_iter().map(|manifest| {
        let version = Some(object::version(&manifest.object)).filter(|version| !version.is_empty());
        Deletion {
            version: version.map(str::to_string),
            target: manifest.target,
            origin: Some(manifest.origin),
        }
    });
    Ok(Some(deletions.collect()))
}

fn named(args: &Delete) -> Result<Vec<Deletion>, CommandError> {
    let (word, names) = kind_and_names(&args.words)?;
    let kind = kind(word)?;
    if names.is_empty() {
        return Err(format!("specify which {} to delete: names, -l LABELS or --all", kind.name()).into());
    }
    let namespaces = NamespaceFlags::without_all(args.input.namespace.as_deref());
    let deletions = names.iter().map(|name| {
        Ok(Deletion { target: namespaces.target_of_name(kind, name)?, version: None, origin: None })
    });
    deletions.collect::<Result<_, String>>().map_err(CommandError::from)
}

/// Deletes the objects that `--all` or `-l` matches, in the listed version. An object that changed meanwhile is kept.
async fn delete_selected(args: &Delete, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (word, names) = kind_and_names(&args.words)?;
    let kind = kind(word)?;
    if !names.is_empty() {
        return Err("names cannot be combined with --all or -l".into());
    }
    let namespaces = NamespaceFlags::without_all(args.input.namespace.as_deref());
    let namespace = namespaces.namespace_of_list(kind)?;
    let client = env.client()?;
    let path = collection_path(kind, namespace.as_deref());
    let labels = args.labels.requirements();
    let list = client.get(&with_query(&path, &[("labelSelector", labels.as_deref())])).await?;
    let deletions: Vec<Deletion> = object::items(&list).iter().map(|item| listed(kind, item)).collect();

    for deletion in &deletions {
        env.console.out(&format!("{}\n", deletion.target));
    }
    if deletions.is_empty() {
        env.console.out("No resources specified\n");
        return Ok(ExitStatus::Success);
    }
    if !args.yes && args.write.dry_run.is_none() {
        let (count, kind) = (deletions.len(), kind.name());
        return Err(format!(
            "the {count} '{kind}' resource(s) above were not deleted: add --yes to delete them"
        )
        .into());
    }
    let client = if is_client_dry_run(args) { None } else { Some(&client) };
    delete_all(args, &deletions, env, client).await
}

fn is_client_dry_run(args: &Delete) -> bool {
    args.write.dry_run == Some(DryRun::Client)
}

fn listed(kind: Kind, item: &Value) -> Deletion {
    Deletion {
        target: object::key(kind, item),
        version: Some(object::version(item).to_string()),
        origin: None,
    }
}

/// Deletes the objects in a trial, in a transaction, or as the gate decides. `client` is `None` in a client dry run.
async fn delete_all(
    args: &Delete,
    deletions: &[Deletion],
    env: &mut Environment,
    client: Option<&Client>,
) -> Result<ExitStatus, CommandError> {
    let changes: Vec<Change> = deletions.iter().map(Deletion::change).collect();
    if let Some(duration) = args.trial.confirm {
        if args.skip_not_exists {
            return Err("--skip-not-exists cannot be combined with --confirm".into());
        }
        return start::run_yaml(env, &args.trial, duration, &changes).await;
    }

    let mut batch = Batch::new(Verb::Delete, &args.write);
    if let Some(client) = client
        && args.write.atomic
    {
        if args.skip_not_exists {
            return Err("--skip-not-exists cannot be combined with --atomic".into());
        }
        return batch.commit(env, client, &changes).await;
    }

    // The client and its permit. A client dry run has neither.
    let mut permitted = None;
    if let Some(client) = client {
        match batch.guard(env, client, &changes, forbidden(deletions), args.skip_not_exists).await? {
            Guarded::Done(exit) => return Ok(exit),
            Guarded::OneByOne(checked) => permitted = Some((client, checked)),
        }
    }

    let waits = args.write.wait && args.write.dry_run.is_none();
    for deletion in deletions {
        let result = match &permitted {
            None => Ok(Written::local(Effect::Deleted)),
            Some((client, checked)) if waits => {
                delete_and_find_revision(args, client, checked, deletion).await
            }
            Some((client, checked)) => {
                let writer = Writer::new(client, checked);
                writer.delete(&deletion.target, deletion.version.as_deref(), args.skip_not_exists).await
            }
        };
        if let Err(error) = batch.add(env, &deletion.target, deletion.origin.as_ref(), result) {
            return Err(batch.interrupted(error, deletions.len()));
        }
    }
    batch.finish(env, client).await
}

/// The deletions that `ctl` refuses by itself.
fn forbidden(deletions: &[Deletion]) -> Forecast {
    let checked = deletions.iter().map(|deletion| check_allowed("delete", &deletion.target)).enumerate();
    Forecast {
        refused: checked.filter_map(|(position, result)| Some((position, result.err()?))).collect_map(),
    }
}

/// Deletes an object and finds the revision of the deletion, for `--wait`.
async fn delete_and_find_revision(
    args: &Delete,
    client: &Client,
    checked: &Checked,
    deletion: &Deletion,
) -> Result<Written, WriteError> {
    let before = wait::collection_version(client, &collection_of(&deletion.target))
        .await
        .map_err(WriteError::Unreachable)?;
    let mut written = Writer::new(client, checked)
        .delete(&deletion.target, deletion.version.as_deref(), args.skip_not_exists)
        .await?;
    if written.effect == Effect::Deleted && written.revision == 0 {
        let revision = wait::deletion_revision(client, &deletion.target, &before).await;
        written.revision = revision.map_err(WriteError::Unreachable)?;
    }
    Ok(written)
}
