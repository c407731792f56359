//! `rollback`: restores the policy of an earlier revision, in one new revision. By default it starts a trial.
//!
//! It changes the kinds that operators write. Objects that other programs write, such as nodes and workload endpoints, stay as they
//! are.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::kinds::tier::built_in_values;
use appliance_resources::kinds::trial::OBJECTS_MAX;
use appliance_resources::{Kind, ResourceKey};
use serde_json::Value;

use crate::api_path::{collection_path, with_query};
use crate::args::Rollback;
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::commands::transaction::{self, Change};
use crate::commands::trial::start;
use crate::commands::{kind, login_check};
use crate::environment::Environment;
use crate::error::cause;
use crate::exit::{CommandError, ExitStatus};
use crate::object::{self, NamespaceFlags};
use crate::past;

pub(super) async fn run(args: &Rollback, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let only = args.only.iter().map(|text| parse_key(text, args)).collect::<Result<Vec<_>, _>>()?;
    let client = env.client()?;
    let revision = past::find_revision(&client, &args.revision, env).await?;
    let changes = changes(&client, revision, &only).await?;
    if changes.is_empty() {
        env.console.out(&format!("Nothing to do: the policy is that of revision {revision}.\n"));
        return Ok(ExitStatus::Success);
    }
    for change in &changes {
        let effect = if change.operation == "delete" { "delete" } else { "restore" };
        env.console.out(&format!("{effect} {}\n", change.target));
    }
    warn_of_deleted_endpoints(env, &changes, revision);
    env.default_reason(format!("rollback to revision {revision}"));
    if !args.now && !args.dry_run {
        if changes.len() > OBJECTS_MAX {
            let count = changes.len();
            return Err(format!(
                "{count} objects differ, but a trial has at most {OBJECTS_MAX}: choose objects with --only, or restore all \
                 without a trial with --now; nothing was changed"
            ).into());
        }
        let (confirm, probe) = (Some(args.confirm), args.probe.clone());
        let flags = TrialFlags { confirm, probe, detach: args.detach, at_console: args.at_console };
        return start::run(env, &flags, args.confirm, &changes).await;
    }
    let client = env.client()?;
    login_check::warn(env, &client, changes.iter().cloned()).await;
    let describe = |why| format!("nothing was restored, because {why}");
    let written = transaction::commit_or(&client, &changes, args.dry_run, describe).await?;
    if !args.dry_run {
        let new = written.first().map(|written| written.revision).unwrap_or_default();
        env.console.out(&format!("Restored revision {revision} as revision {new}.\n"));
    }
    Ok(ExitStatus::Success)
}

/// A trial cannot show this danger, because each login works on an open host.
fn warn_of_deleted_endpoints(env: &mut Environment, changes: &[Change], revision: u64) {
    let deleted = changes.iter().filter(|change| change.operation == "delete").map(|change| &change.target);
    for endpoint in deleted.filter(|key| key.kind == Kind::HostEndpoint) {
        env.console.err(&format!(
            "Warning: {endpoint} did not exist at revision {revision}; an interface without an endpoint accepts all traffic\n"
        ));
    }
}

/// Reads `KIND/NAME`.
fn parse_key(text: &str, args: &Rollback) -> Result<ResourceKey, CommandError> {
    let (word, name) = text.split_once('/').ok_or_else(|| format!("{text:?} is not KIND/NAME"))?;
    Ok(NamespaceFlags::without_all(args.namespace.as_deref()).target_of_name(kind(word)?, name)?)
}

/// The kinds to list, with their field selectors. `--only` reads no other objects, because the history may lack old versions of
/// large ones.
fn lists(only: &[ResourceKey]) -> Vec<(Kind, Option<String>)> {
    if only.is_empty() {
        return Kind::POLICY.map(|kind| (kind, None)).into();
    }
    let of_kind = |kind| {
        let names: BTreeSet<&str> =
            only.iter().filter(|key| key.kind == kind).map(|key| key.name.as_str()).collect();
        names.into_iter().map(move |name| (kind, Some(format!("metadata.name={name}"))))
    };
    Kind::POLICY.into_iter().flat_map(of_kind).collect()
}

/// The changes that lead from the current objects to those of the revision. An object that is changed meanwhile is a conflict.
async fn changes(client: &Client, revision: u64, only: &[ResourceKey]) -> Result<Vec<Change>, CommandError> {
    let (mut restored, mut deleted) = (Vec::new(), Vec::new());
    let mut unknown = only.to_vec();
    for (kind, selector) in lists(only) {
        let parameters = [("fieldSelector", selector.as_deref())];
        let failed = |error| CommandError(cause("list", &ResourceKey::global(kind, ""), &error));
        let now = match client.get(&with_query(&collection_path(kind, None), &parameters)).await {
            Err(error) if error.is_unknown_kind(kind) => continue,
            now => now.map_err(failed)?,
        };
        let past = past::list_at(client, kind, None, revision, &parameters).await.map_err(failed)?;
        let (now, past) = (by_key(kind, &now), by_key(kind, &past));
        unknown.retain(|key| !now.contains_key(key) && !past.contains_key(key));
        for (target, &old) in &past {
            let current = now.get(target).copied();
            let mut object = object::without_server_fields(old.clone());
            object::take_version(&mut object);
            let is_same = current.is_some_and(|current| is_same(current, old));
            if let Some(current) = current {
                object::set_version(&mut object, object::version(current));
            }
            if !is_same {
                restored.push(Change::new("apply", target.clone(), object));
            }
        }
        for (target, current) in
            now.into_iter().filter(|(key, _)| !past.contains_key(key) && !is_built_in(key))
        {
            deleted.push(Change::new("delete", target, current.clone()));
        }
    }
    match unknown.first() {
        Some(key) if Kind::POLICY.contains(&key.kind) => {
            return Err(format!("--only: {key} exists neither now nor at revision {revision}").into());
        }
        Some(key) => {
            return Err(format!(
                "--only: rollback restores no {}; `get --at {revision}` prints the object",
                key.kind
            )
            .into());
        }
        None => {}
    }
    // Policies go before their tiers.
    deleted.reverse();
    Ok(restored
        .into_iter()
        .chain(deleted)
        .filter(|change| only.is_empty() || only.contains(&change.target))
        .collect())
}

/// A new cluster creates these objects in its first revisions. They cannot be deleted.
fn is_built_in(key: &ResourceKey) -> bool {
    match key.kind {
        Kind::Tier => built_in_values(&key.name).is_some(),
        Kind::Profile => key.name == DEFAULT_ALLOW_PROFILE,
        _ => false,
    }
}

fn by_key(kind: Kind, list: &Value) -> BTreeMap<ResourceKey, &Value> {
    object::items(list).iter().map(|item| (object::key(kind, item), item)).collect()
}

fn is_same(one: &Value, other: &Value) -> bool {
    let content = |object: &Value| object::without_volatile_fields(object.clone());
    content(one) == content(other)
}
