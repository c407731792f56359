//! `label`: sets or removes one label of one object.

use appliance_resources::protection::{check_label, endpoint_key, is_own_endpoint};
use appliance_resources::{HostEndpoint, Kind};
use serde_json::{Value, json};

use crate::args::{DryRun, Label};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::batch::dry_run_suffix;
use crate::commands::transaction::Change;
use crate::commands::trial::{automatic, start};
use crate::commands::writer::Writer;
use crate::commands::{kind, login_check};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object::NamespaceFlags;
use crate::output::summary::Effect;
use crate::response::decode;

/// The change of one label.
#[derive(Clone, Copy, Debug)]
enum LabelChange<'a> {
    Set { value: &'a str, overwrite: bool },
    Remove,
}

pub(super) async fn run(args: &Label, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let [kind_word, name, argument, ..] = args.words.as_slice() else {
        return Err(format!("requires at least 3 arg(s), only received {}", args.words.len()).into());
    };
    if let Some(more) = args.words.get(3) {
        return Err(format!(
            "nothing was changed, because this command takes one label; repeat it for {more}"
        )
        .into());
    }
    let (key, change) = match argument.split_once('=') {
        _ if args.remove => (argument.split('=').next().unwrap_or_default(), LabelChange::Remove),
        Some((key, value)) => (key, LabelChange::Set { value, overwrite: args.overwrite }),
        None => return Err(format!("invalid label {argument}").into()),
    };
    let kind = kind(kind_word).map_err(|error| format!("failed to get {kind_word} {name}, error {error}"))?;
    let namespaces = NamespaceFlags::without_all(args.namespace.as_deref());
    let mut target = namespaces.target_of_name(kind, name)?;
    let what = format!("{kind_word} {name}");

    let client = env.client()?;
    // A trial cannot change a Node, but its labels follow those of its endpoint.
    if kind == Kind::Node
        && args.trial.confirm.is_some()
        && client.get(&object_path(&endpoint_key(name))).await.is_ok()
    {
        target = endpoint_key(name);
    }
    let stored = match client.get(&object_path(&target)).await {
        Err(error) if error.is_not_found(&target) => return Err(format!("{what} not found").into()),
        result => result?,
    };
    let done = success_message(&what, key, change, &stored);
    let object = change_label(&what, key, change, &stored)?;
    if let Some(duration) = args.trial.confirm {
        return start::run_yaml(env, &args.trial, duration, &[Change::new("replace", target, object)]).await;
    }
    let mut revision = 0;
    if args.write.dry_run != Some(DryRun::Client) {
        let mut tried = Change::new("replace", target.clone(), object);
        let cuts_off = login_check::warn(env, &client, [tried.clone()]).await;
        if cuts_off && args.write.dry_run.is_none() && automatic::is_possible(env, &client) {
            if kind == Kind::Node
                && let Ok(endpoint) = client.get(&object_path(&endpoint_key(name))).await
            {
                tried =
                    Change::new("replace", endpoint_key(name), change_label(&what, key, change, &endpoint)?);
            }
            return automatic::run(env, &[tried]).await;
        }

        let change = |stored: &Value| change_label(&what, key, change, stored);
        let result = Writer::new(&client, args.write.dry_run).change("update", &target, &change).await;
        let written = result.map_err(|error| {
            error.into_command_error(|cause| match cause.contains(&what) {
                // The error is from `change_label`, and is complete.
                true => cause,
                // calicoctl hides this cause.
                false => format!("failed to update {what}, label not changed: {cause}"),
            })
        })?;
        revision = written.revision;
        if kind == Kind::Node && written.effect == Effect::Unchanged {
            revision = revision.max(label_protection(&client, args, name, key, &stored).await?);
        }
    }
    env.console.out(&format!("{done}{}\n", dry_run_suffix(args.write.dry_run)));
    wait::until_enforced(&client, &args.write, revision, &[target]).await?;
    Ok(ExitStatus::Success)
}

/// Copies a label that a Node has already to its protection, where an operator may have changed it. Returns the revision.
async fn label_protection(
    client: &Client,
    args: &Label,
    host: &str,
    key: &str,
    node: &Value,
) -> Result<u64, CommandError> {
    let (target, value) = (endpoint_key(host), node["metadata"]["labels"][key].as_str().unwrap_or_default());
    let endpoint: HostEndpoint = match client.get(&object_path(&target)).await {
        Err(error) if error.is_not_found(&target) => return Ok(0),
        stored => decode(&stored?)?,
    };
    if !is_own_endpoint(&endpoint) || check_label(key, value).is_err() {
        return Ok(0);
    }
    let change =
        |stored: &Value| change_label(host, key, LabelChange::Set { value, overwrite: true }, stored);
    let written = Writer::new(client, args.write.dry_run).change("update", &target, &change).await;
    Ok(written
        .map_err(|error| error.into_command_error(|cause| format!("failed to update {target}: {cause}")))?
        .revision)
}

/// Changes the label of an object, or returns calicoctl's error.
fn change_label(what: &str, key: &str, change: LabelChange, stored: &Value) -> Result<Value, String> {
    let mut object = stored.clone();
    let metadata =
        object.get_mut("metadata").and_then(Value::as_object_mut).ok_or("the object has no metadata")?;
    let labels = metadata.entry("labels").or_insert_with(|| json!({}));
    let labels = labels.as_object_mut().ok_or("the object's labels are not a map")?;
    match (change, labels.get(key).and_then(Value::as_str)) {
        (LabelChange::Remove, None) => {
            return Err(format!("cannot remove label of {what}, key {key} does not exist"));
        }
        (LabelChange::Remove, Some(_)) => {
            labels.shift_remove(key);
        }
        (LabelChange::Set { value, overwrite: false }, Some(present)) if present != value => {
            let advice = "please use '--overwrite' to set a new value";
            return Err(format!("failed to update label of {what}, key {key} is already present. {advice}"));
        }
        (LabelChange::Set { value, .. }, _) => {
            labels.insert(key.to_string(), json!(value));
        }
    }
    Ok(object)
}

/// The message after the change.
fn success_message(what: &str, key: &str, change: LabelChange, stored: &Value) -> String {
    let present = stored.pointer("/metadata/labels").and_then(|labels| labels.get(key)).is_some();
    match (change, present) {
        (LabelChange::Remove, _) => format!("Successfully removed label {key} from {what}"),
        (LabelChange::Set { .. }, false) => format!("Successfully set label {key} on {what}"),
        (LabelChange::Set { .. }, true) => format!("Successfully updated label {key} on {what}"),
    }
}
