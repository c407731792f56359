//! `patch`: changes a part of one object.
//!
//! As in calicoctl, the patch is applied here: the object is read, patched and written back with a compare-and-swap.
//! The node validates the result.

use appliance_analysis::tracer::KINDS;
use appliance_resources::patch as patches;
use appliance_resources::yaml::{self, Node};
use appliance_resources::{
    AnyResource, DecodeError, FailureCause, Message, ResourceKey, Unknown, empty_conditions, manifest,
};
use serde_json::Value;

use crate::args::{DryRun, Patch, PatchType};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::batch::dry_run_suffix;
use crate::commands::kind;
use crate::commands::trial::{automatic, start};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::error::refusal;
use crate::error::refusal::Refusal;
use crate::exit::{CommandError, ExitStatus};
use crate::object::NamespaceFlags;
use crate::write::change::Change;
use crate::write::gate::{self, Objects};
use crate::write::writer::{self, WriteError, Writer};

pub(crate) async fn run(args: &Patch, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let [kind_word, name] = args.words.as_slice() else {
        return Err(format!("accepts 2 arg(s), received {}", args.words.len()).into());
    };
    let kind = kind(kind_word)?;
    let namespaces = NamespaceFlags::without_all(args.namespace.as_deref());
    let target = namespaces.target_of_name(kind, name)?;
    let patch = parse(&args.patch).map_err(|error| {
        format!("hit error: performing {} patch: invalid JSON document: {error}", patch_name(args.patch_type))
    })?;

    // Look for empty conditions in the patch itself. A null deletes its field, so the patched object would not show it.
    let warnings = env.console.warnings();
    warnings.add(empty_conditions::find(kind, &patch).iter().map(|warning| format!("{target}: {warning}")));

    let change = |stored: &Value| -> Result<Value, String> {
        let as_patched = patched(args.patch_type, stored, &patch)?;
        let mut node = Node::from_value(as_patched.clone(), 1);
        warnings
            .add(manifest::normalize(kind, &mut node).iter().map(|warning| format!("{target}: {warning}")));
        let mut object = node.to_value();
        keep_untouched(&mut object, &as_patched, stored);
        Ok(object)
    };

    let client = env.client()?;
    if let Some(duration) = args.trial.confirm {
        let change = replacement(&client, &target, &change).await?;
        return start::run_yaml(env, &args.trial, duration, &[change]).await;
    }

    let mut revision = 0;
    if args.write.dry_run == Some(DryRun::Client) {
        let stored = client.get(&object_path(&target)).await;
        let stored = stored.map_err(|error| patch_error(refusal("patch", &target, &error)))?;
        check(change(&stored).map_err(patch_error)?).map_err(patch_error)?;
    } else {
        let mut changes = Vec::new();
        if KINDS.contains(&kind) {
            changes.push(replacement(&client, &target, &change).await?);
        }
        let examined = gate::examine(env, &client, Objects::Updates(&changes)).await?;
        let Some(checked) = examined.direct(args.write.dry_run.is_some()) else {
            return automatic::run(env, &examined, &changes).await;
        };

        let result = Writer::new(&client, &checked).change("patch", &target, &change).await;
        revision = match result {
            Ok(written) => written.revision,
            Err(WriteError::Refused(refusal)) => return Err(patch_error(refusal).into()),
            Err(WriteError::Unreachable(error)) => return Err(error.into()),
        };
    }

    let suffix = dry_run_suffix(args.write.dry_run);
    env.console.out(&format!("Successfully patched 1 '{}' resource{suffix}\n", kind.name()));
    wait::until_enforced(&client, &args.write, revision, &[target]).await?;
    Ok(ExitStatus::Success)
}

/// The patched object. The version of the stored object stays, so that a trial replaces no newer one.
async fn replacement(
    client: &Client,
    target: &ResourceKey,
    change: writer::Edit<'_>,
) -> Result<Change, CommandError> {
    let stored = match client.get(&object_path(target)).await {
        Ok(stored) => stored,
        Err(error) if error.is_connection() => return Err(error.into()),
        Err(error) => return Err(patch_error(refusal("patch", target, &error)).into()),
    };
    Ok(Change::new("replace", target.clone(), change(&stored).map_err(patch_error)?))
}

/// Undoes the normalising of values that the patch has not changed. A stored port `8000-9000` is a name, and must not become a range.
///
/// The three values are the same part of the object: `stored` before the patch, `typed` after it, and `normalized` after normalising.
fn keep_untouched(normalized: &mut Value, typed: &Value, stored: &Value) {
    match normalized {
        _ if typed == stored => *normalized = stored.clone(),
        Value::Object(members) => {
            for (name, member) in members {
                if let (Some(typed), Some(stored)) = (typed.get(name), stored.get(name)) {
                    keep_untouched(member, typed, stored);
                }
            }
        }
        // Descend only into lists of objects, such as rules. A list of networks is long, and normalising may have removed its duplicates.
        Value::Array(items) if items.iter().all(Value::is_object) => {
            let stored = stored.as_array().map_or(&[][..], Vec::as_slice);
            for (index, (item, typed)) in
                items.iter_mut().zip(typed.as_array().into_iter().flatten()).enumerate()
            {
                // An item that has only moved is compared with its equal, and any other with the stored item at its position.
                if let Some(stored) = stored.iter().find(|stored| *stored == typed).or(stored.get(index)) {
                    keep_untouched(item, typed, stored);
                }
            }
        }
        _ => {}
    }
}

/// Parses a patch. `serde_json` would keep only the last of two equal keys.
fn parse(text: &str) -> Result<Value, String> {
    let patch = serde_json::from_str(text).map_err(|error| error.to_string())?;
    match yaml::document(text) {
        Err(error) if error.is_duplicate_key => Err(error.message),
        _ => Ok(patch),
    }
}

/// The message for an error. As everywhere in calicoctl, an unknown field replaces the whole message.
fn patch_error(refusal: impl Into<Refusal>) -> Message {
    let refusal = refusal.into();
    let introduction = if refusal.cause == FailureCause::UnknownField { "" } else { "hit error: " };
    Message::from(introduction).then(refusal.calicoctl_wording())
}

fn patch_name(patch_type: PatchType) -> &'static str {
    match patch_type {
        PatchType::Strategic => "strategic merge",
        PatchType::Merge => "merge",
        PatchType::Json => "JSON",
    }
}

fn patched(patch_type: PatchType, stored: &Value, patch: &Value) -> Result<Value, String> {
    let mut object = stored.clone();
    match patch_type {
        PatchType::Merge => patches::merge(&mut object, patch),
        PatchType::Json => patches::json(&mut object, patch).map_err(|error| error.to_string())?,
        PatchType::Strategic => strategic(&mut object, patch)?,
    }
    Ok(object)
}

/// A merge patch with directives: `$patch: delete` deletes the object, `$patch: replace` replaces it by the rest of the
/// patch.
fn strategic(document: &mut Value, patch: &Value) -> Result<(), String> {
    let Value::Object(changes) = patch else {
        return Err("performing strategic merge patch: the patch is not an object".to_string());
    };
    if !document.is_object() {
        *document = Value::Object(serde_json::Map::new());
    }
    if let Some(directive) = changes.get("$patch") {
        let mut rest = changes.clone();
        rest.shift_remove("$patch");
        return match directive.as_str() {
            Some("replace") => {
                *document = Value::Object(rest);
                Ok(())
            }
            Some("merge") => strategic(document, &Value::Object(rest)),
            _ => Err(format!("performing strategic merge patch: unknown patch directive {directive}")),
        };
    }
    let Value::Object(members) = document else { return Ok(()) };
    for (name, change) in changes {
        let deletes = change.is_null() || change.get("$patch").and_then(Value::as_str) == Some("delete");
        match change {
            _ if deletes => {
                members.shift_remove(name);
            }
            Value::Object(_) => strategic(members.entry(name.clone()).or_insert(Value::Null), change)?,
            other => {
                members.insert(name.clone(), other.clone());
            }
        }
    }
    Ok(())
}

/// Validates the patched object without a node.
fn check(object: Value) -> Result<(), Refusal> {
    let mut resource = AnyResource::from_value(object, Unknown::Refuse).map_err(|error| match error {
        DecodeError::UnknownFields { fields, .. } if !fields.is_empty() => Refusal::unknown_field(&fields[0]),
        other => other.to_string().into(),
    })?;
    resource.set_defaults();
    resource.validate_write(None).map_err(Refusal::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_values_of_the_patch_are_normalized() {
        let rule = |action, port| json!({"action": action, "ports": [port]});
        let stored = json!({"ingress": [rule("Allow", "1-2")], "egress": [rule("Allow", "1-2")]});
        let typed =
            json!({"ingress": [rule("deny", "3-4"), rule("Allow", "1-2")], "egress": [rule("deny", "1-2")]});
        let mut object =
            json!({"ingress": [rule("Deny", "3:4"), rule("Allow", "1:2")], "egress": [rule("Deny", "1:2")]});
        keep_untouched(&mut object, &typed, &stored);
        assert_eq!(
            object,
            json!({"ingress": [rule("Deny", "3:4"), rule("Allow", "1-2")], "egress": [rule("Deny", "1-2")]})
        );
    }

    fn check_strategic(document: Value, patch: Value, expected: Value) {
        let mut object = document;
        strategic(&mut object, &patch).unwrap();
        assert_eq!(object, expected);
    }

    #[test]
    fn strategic_patch_is_a_merge_with_directives() {
        check_strategic(
            json!({"spec": {"node": "a", "interfaceName": "eth0", "profiles": ["p"]}, "metadata": {"labels": {"x": "y"}}}),
            json!({"spec": {"interfaceName": "eth7", "node": null, "profiles": ["q"]}}),
            json!({"spec": {"interfaceName": "eth7", "profiles": ["q"]}, "metadata": {"labels": {"x": "y"}}}),
        );
        check_strategic(
            json!({"metadata": {"labels": {"x": "y", "z": "1"}, "annotations": {"a": "b"}}}),
            json!({"metadata": {"labels": {"$patch": "replace", "only": "this"}, "annotations": {"$patch": "delete"}}}),
            json!({"metadata": {"labels": {"only": "this"}}}),
        );
    }

    #[test]
    fn unknown_directive_is_rejected() {
        let error = strategic(&mut json!({}), &json!({"$patch": "rename"})).unwrap_err();
        assert_eq!(error, "performing strategic merge patch: unknown patch directive \"rename\"");
    }
}
