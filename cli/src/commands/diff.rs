//! `diff`: shows what `apply` would change, or what has changed between two revisions. For `apply`, the node computes the new
//! objects in a dry run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_resources::compact::CollectMap;
use appliance_resources::{FailureCause, Kind, Message, ResourceKey, yaml};
use serde_json::{Value, json};
use similar::TextDiff;

use crate::args::Diff;
use crate::client::Client;
use crate::client::api_path::{collection_path, object_path};
use crate::client::route::DryRunOnly;
use crate::commands::past;
use crate::commands::prune;
use crate::environment::Environment;
use crate::error::{ClientError, cause, refusal};
use crate::exit::{CommandError, ExitStatus};
use crate::manifest::{self, Manifest};
use crate::object;
use crate::write::change::Change;
use crate::write::plan::PlanRequest;
use crate::write::writer::check_name;

/// Time limit for the diff algorithm. After it, the difference is still correct but may be longer than necessary.
pub(crate) const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &Diff, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    env.console.note_json(|| json!({"differences": []}));

    match &args.from {
        Some(from) => between_revisions(from, args.to.as_deref(), env).await,
        None => with_manifests(args, env).await,
    }
}

/// Compares all objects at two revisions. Without `to`, the second one is the current state.
async fn between_revisions(
    from: &str,
    to: Option<&str>,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let client = env.client()?;
    let from = past::find_revision(&client, from, env).await?;
    let to = match to {
        Some(to) => past::find_revision(&client, to, env).await?,
        None => {
            // Any list has the current revision as its version.
            let newest = client.get(&collection_path(Kind::Tier, None)).await?;
            object::version(&newest).parse().unwrap_or_default()
        }
    };
    let mut status = ExitStatus::Success;

    // Whether the history has expired for a kind that is no policy. Policy is kept for longer.
    let mut only_policy = false;
    for kind in Kind::ALL.iter().copied().filter(|kind| kind.is_stored() && *kind != Kind::Trial) {
        let texts = async |revision: u64| -> Result<BTreeMap<ResourceKey, String>, ClientError> {
            let list = past::list_at(&client, kind, None, revision, &[]).await?;
            let text = |item: &Value| yaml::write(&object::without_volatile_fields(item.clone()));
            Ok(object::items(&list).iter().map(|item| (object::key(kind, item), text(item))).collect_map())
        };
        let read_both = async { Ok((texts(from).await?, texts(to).await?)) };
        let (before, after) = match read_both.await {
            Ok(both) => both,
            Err(ClientError::Api(error)) if error.code == 410 && !Kind::POLICY.contains(&kind) => {
                only_policy = true;
                continue;
            }
            Err(error) => {
                return Err(CommandError::from(cause("list", &ResourceKey::global(kind, ""), &error)));
            }
        };
        for target in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
            let text =
                |objects: &BTreeMap<ResourceKey, String>| objects.get(target).cloned().unwrap_or_default();
            let names = [format!("{from}/{target}"), format!("{to}/{target}")];
            if let Some(text) = unified_diff(&names[0], &names[1], &text(&before), &text(&after)) {
                print(env, target, &text);
                status = ExitStatus::Differs;
            }
        }
    }
    if only_policy {
        env.console.err("Only policy was compared: other objects are not kept for so long.\n");
    }
    Ok(status)
}

/// Compares the input with the stored objects, including those that `--prune` would delete.
async fn with_manifests(args: &Diff, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let labels = prune::labels(&args.prune)?;
    let Some(manifests) = manifest::read(&args.input, env)? else { return Ok(ExitStatus::Success) };
    for manifest in &manifests {
        check_name(manifest).map_err(|why| manifest.origin.lines(&why))?;
    }
    // A broken test must not hide the difference.
    env.skip_tests = Some("diff".to_owned());
    let client = env.client()?;
    // A failure outranks a difference, so `Differs` replaces only `Success`.
    let mut status = ExitStatus::Success;
    for manifest in &manifests {
        match difference(&client, manifest, &manifests).await {
            Ok(None) => {}
            Ok(Some(text)) => {
                print(env, &manifest.target, &text);
                if status == ExitStatus::Success {
                    status = ExitStatus::Differs;
                }
            }
            // A viewer may not write, even in a dry run, but may ask for the impact.
            Err(ClientError::Api(error)) if args.impact && error.code == 403 => {
                env.console.warn(Message::from("the difference is not shown: ").then(error.message));
                if status == ExitStatus::Success {
                    status = ExitStatus::Differs;
                }
            }
            Err(error) if error.is_connection() => return Err(error.into()),
            Err(error) => {
                let refusal = refusal("apply", &manifest.target, &error);
                env.console.err(manifest.origin.lines(&refusal).then("\n"));
                status = ExitStatus::Failure;
            }
        }
    }

    // The stored objects that `--prune` would delete.
    let surplus = match &labels {
        Some(labels) => prune::find(env, &client, &args.input, labels, &manifests).await?,
        None => Vec::new(),
    };
    for (target, stored) in &surplus {
        let before = yaml::write(&object::without_volatile_fields(stored.clone()));
        print(
            env,
            target,
            &unified_diff(&format!("live/{target}"), &format!("pruned/{target}"), &before, "")
                .unwrap_or_default(),
        );
        if status == ExitStatus::Success {
            status = ExitStatus::Differs;
        }
    }

    if args.impact {
        let written =
            manifests.iter().map(|one| Change::new("apply", one.target.clone(), one.object.clone()));
        let deleted = surplus.iter().map(|(target, _)| Change::deletion(target, None));
        let mut request = PlanRequest::of(written.chain(deleted).collect());
        request.is_strict = args.strict;
        request.print_impact(env, &client).await?;
    }
    Ok(status)
}

fn print(env: &mut Environment, target: &ResourceKey, diff: &str) {
    env.console.out(diff);
    env.console.push_json("differences", || {
        json!({"kind": target.kind.name(), "namespace": target.namespace, "name": target.name, "diff": diff})
    });
}

/// Compares the stored object with the result of a dry run. A `resourceVersion` in the manifest can be that of another cluster, so it
/// does not count.
async fn difference(
    client: &Client,
    manifest: &Manifest,
    all: &[Manifest],
) -> Result<Option<String>, ClientError> {
    let target = &manifest.target;
    let mut wanted = manifest.object.clone();
    object::take_version(&mut wanted);
    let (live, after) = match client.get(&object_path(target)).await {
        Ok(live) => {
            let object = object::merge_into_stored(&live, &wanted);
            let after = client.replace(&DryRunOnly, target, &object).await?;
            (Some(live), after)
        }
        Err(error) if error.is_not_found(target) => {
            let created = client.create(&DryRunOnly, target, &wanted).await;
            (None, created.or_else(|error| in_new_tier(manifest, all, &error).ok_or(error))?)
        }
        Err(error) => return Err(error),
    };
    let text = |object: Value| yaml::write(&object::without_volatile_fields(object));
    let before = live.map(text).unwrap_or_default();
    Ok(unified_diff(&format!("live/{target}"), &format!("applied/{target}"), &before, &text(after)))
}

/// The new policy, if the node has refused it only because its tier is in another manifest.
fn in_new_tier(manifest: &Manifest, all: &[Manifest], error: &ClientError) -> Option<Value> {
    let mut policy = manifest.resource.clone();
    policy.set_defaults();
    let tier = ResourceKey::global(Kind::Tier, policy.tier()?);
    let is_missing = error.cause() == FailureCause::MissingTier;
    (is_missing && all.iter().any(|other| other.target == tier)).then(|| policy.to_value())
}

/// The difference of two texts as `diff -u` prints it, or `None` if they are equal.
pub(super) fn unified_diff(before_name: &str, after_name: &str, before: &str, after: &str) -> Option<String> {
    if before == after {
        return None;
    }
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(before, after);
    Some(diff.unified_diff().header(before_name, after_name).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_has_the_format_of_diff_u() {
        let before = "1\n2\n3\n4\n5\n6\n7\n8\n9\n";
        let after = "1\n2\n3\n4\nfive\n6\n7\n8\n9\n";
        let expected = "--- live\n+++ wanted\n@@ -2,7 +2,7 @@\n 2\n 3\n 4\n-5\n+five\n 6\n 7\n 8\n";
        assert_eq!(unified_diff("live", "wanted", before, after).as_deref(), Some(expected));
        assert_eq!(unified_diff("live", "wanted", before, before), None);
    }
}
