//! `apply --prune -l LABELS`: applies the input, and deletes the stored objects that have these labels but are not in the input. This is
//! for policy that is kept in git. `diff --prune` shows the same deletions.

use std::collections::BTreeSet;

use appliance_resources::compact::CompactSort;
use appliance_resources::protection::{DENY_TIER, FORWARD_TIER};
use appliance_resources::{Kind, ResourceKey, protection};
use serde_json::Value;

use crate::args::{Apply, DryRun, Input, PruneFlags, Write};
use crate::client::Client;
use crate::client::api_path::{collection_path, with_query};
use crate::commands::batch::{self, Batch};
use crate::commands::trial::start;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest::{self, Manifest};
use crate::object;
use crate::output::first_names;
use crate::output::summary::Verb;
use crate::write::change::Change;

/// The kinds that are never pruned, because they belong to the cluster. Deleting a Node would also delete its endpoints.
const KEPT: [Kind; 3] = [Kind::Node, Kind::ClusterInformation, Kind::Trial];

/// Upper limit for the endpoints that a refusal names.
const REFUSAL_ENDPOINTS_MAX: usize = 10;

/// The label selector. `None` without `--prune`.
pub(crate) fn labels(flags: &PruneFlags) -> Result<Option<String>, CommandError> {
    match (flags.prune, flags.labels.requirements()) {
        (false, None) => Ok(None),
        (false, Some(_)) => Err("--selector needs --prune".into()),
        (true, Some(labels)) if requires_label(&labels) => Ok(Some(labels)),
        (true, _) => Err(
            "--prune needs a label that only the objects of this input have, for example -l repo=firewall"
                .into(),
        ),
    }
}

/// Whether a selector requires some label. Any other selector, such as `a!=b`, would also match objects that never came from the input.
fn requires_label(labels: &str) -> bool {
    // Drop the text in parentheses, as in `env in (a,b)`, because its commas do not separate requirements.
    let outside: String = labels.split(['(', ')']).step_by(2).collect();
    outside.split(',').any(|one| !one.trim().is_empty() && !one.contains('!') && !one.contains(" notin"))
}

pub(crate) async fn apply(
    args: &Apply,
    labels: &str,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let Write { input, write, trial } = &args.common;
    if write.dry_run == Some(DryRun::Client) {
        return Err("--prune needs the stored objects; use --dry-run=server".into());
    }
    let manifests = manifest::read(input, env)?.unwrap_or_default();
    let mut changes = batch::changes(Verb::Apply, &manifests)?;
    let client = env.client()?;
    let surplus = find(env, &client, input, labels, &manifests).await?;
    changes.extend(
        surplus.iter().map(|(target, stored)| Change::deletion(target, Some(object::version(stored)))),
    );
    if let Some(duration) = trial.confirm {
        for (target, _) in &surplus {
            env.console.out(&format!("{target} is deleted if you confirm\n"));
        }
        return start::run_yaml(env, trial, duration, &changes).await;
    }

    let is_endpoint =
        |target: &&ResourceKey| matches!(target.kind, Kind::HostEndpoint | Kind::WorkloadEndpoint);
    let endpoints: Vec<String> =
        surplus.iter().map(|(target, _)| target).filter(is_endpoint).map(ToString::to_string).collect();
    if !endpoints.is_empty() && !args.yes && write.dry_run.is_none() {
        return Err(format!(
            "nothing was changed, because --prune would delete {}. A host's interface without an endpoint is open. Add --yes, or try the \
             change with --confirm 60s",
            first_names(endpoints, REFUSAL_ENDPOINTS_MAX)
        )
        .into());
    }
    Batch::new(Verb::Apply, write).commit(env, &client, &changes).await
}

/// The stored objects that have the labels and no manifest. Tiers are the last, because they must be empty.
pub(super) async fn find(
    env: &mut Environment,
    client: &Client,
    input: &Input,
    labels: &str,
    manifests: &[Manifest],
) -> Result<Vec<(ResourceKey, Value)>, CommandError> {
    if let Some(file) = manifest::first_unread(input)? {
        return Err(format!(
            "--prune would delete the objects of {}, because it is in a sub-directory; add -R",
            file.display()
        )
        .into());
    }
    for manifest in manifests {
        if let Some(label) = missing_label(&manifest.object, labels) {
            let (source, target) = (&manifest.origin.source, &manifest.target);
            env.console.warn(format!(
                "{target} does not have the label {label}, so --prune will never delete it ({source})"
            ));
        }
    }

    let mut wanted: BTreeSet<ResourceKey> =
        manifests.iter().map(|manifest| manifest.target.clone()).collect();
    // The endpoint of a protected host has the labels of its Node.
    let nodes = manifests.iter().filter(|manifest| manifest.target.kind == Kind::Node);
    wanted.extend(nodes.map(|node| protection::endpoint_key(&node.target.name)));
    // Keep these tiers: they can come from the output of `deny -o yaml`, but other commands use them too.
    wanted.extend([DENY_TIER, FORWARD_TIER].map(|name| ResourceKey::global(Kind::Tier, name)));

    let mut surplus = Vec::new();
    for kind in Kind::ALL.iter().copied().filter(|kind| kind.is_stored() && !KEPT.contains(kind)) {
        let path = collection_path(kind, input.namespace.as_deref().filter(|_| kind.namespaced()));
        let list = client.get(&with_query(&path, &[("labelSelector", Some(labels))])).await?;
        let stored = object::items(&list).iter().map(|item| (object::key(kind, item), item));
        surplus.extend(
            stored
                .filter(|(target, _)| !wanted.contains(target))
                .map(|(target, item)| (target, item.clone())),
        );
    }
    surplus.compact_sort_by_key(|(target, _)| target.kind == Kind::Tier);
    Ok(surplus)
}

/// The first requirement of the form `key=value` that an object does not meet.
fn missing_label<'a>(object: &Value, labels: &'a str) -> Option<&'a str> {
    labels.split(',').find(|requirement| {
        let Some((key, value)) = requirement.split_once('=') else { return false };
        let is_negated = key.ends_with('!');
        // `key==value` means the same as `key=value`.
        !is_negated && object["metadata"]["labels"][key.trim()] != value.trim_start_matches('=').trim()
    })
}

#[test]
fn selector_must_exclude_objects_without_labels() {
    assert_eq!(["a=b", "a", "a in (b,c)", "a!=b,c==d"].map(requires_label), [true; 4]);
    assert_eq!(["", " ", "a!=b", "!a", "a notin (b,c)", "a notin (b,c,d)"].map(requires_label), [false; 6]);
}
