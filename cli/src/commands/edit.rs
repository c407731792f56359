//! `edit`: opens one object in an editor and writes it back. If the node refuses the text, the editor opens again with the
//! error at the top.

use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use appliance_resources::manifest::{self, Source};
use appliance_resources::{FailureCause, Message, ResourceKey, text, yaml};
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::args::Edit;
use crate::client::api_path::object_path;
use crate::commands::kind;
use crate::commands::trial::{automatic, start};
use crate::console::Console;
use crate::console::outcome::WayBack;
use crate::enforcement::tick;
use crate::environment::Environment;
use crate::error::origin::Origin;
use crate::error::own_cause;
use crate::error::refusal::Refusal;
use crate::exit::{CommandError, ExitStatus};
use crate::object::{self, NamespaceFlags};
use crate::write::change::Change;
use crate::write::gate::{self, Objects};
use crate::write::writer::{WriteError, Writer};

/// The start of each file. Lines with `#` are not part of the object.
const HEADER: &str = "\
# Save the file to write the object. To cancel, leave it unchanged or delete the text.
# Lines that begin with # are ignored.
";

pub(crate) async fn run(args: &Edit, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let [word, name] = args.words.as_slice() else {
        return Err(format!("accepts 2 arg(s), received {}", args.words.len()).into());
    };
    let target = NamespaceFlags::without_all(args.namespace.as_deref()).target_of_name(kind(word)?, name)?;
    let client =
        if args.trial.confirm.is_some() { start::checked_client(env, &args.trial)? } else { env.client()? };
    let stored = client.get(&object_path(&target)).await;
    let stored = stored.map_err(|error| own_cause("edit", &target, &error))?;

    let mut text = editable(stored.clone());
    let file = tempfile::Builder::new().prefix("appliance-").suffix(".yaml").tempfile();
    let file = file.map_err(|error| format!("cannot create a file for the editor: {error}"))?;

    // Each round opens the editor. `refusal` is the error of the previous round.
    let mut refusal = Message::default();
    loop {
        let edited = edit(&env.editor, file.path(), &refusal.to_string(), &text)?;
        let has_given_up = edited == text && !refusal.is_empty();
        if has_given_up {
            return Err(unsaved(refusal.into(), file));
        }
        if edited == text || edited.trim().is_empty() {
            env.console.out("Edit cancelled, no changes made.\n");
            return Ok(ExitStatus::Success);
        }

        let parsed = parse(&edited, &target, &mut env.console);
        let changes = match &parsed {
            Ok(object) => vec![Change::new("replace", target.clone(), object.clone())],
            Err(_) => Vec::new(),
        };
        let examined = match gate::examine(env, &client, Objects::Transaction(&changes)).await {
            Ok(examined) => examined,
            Err(error) => return Err(unsaved(error.into(), file)),
        };

        // Without a permit for a direct write, the change becomes a trial: the gate demands one, or the operator has asked for one.
        let is_dry_run = false;
        let direct_permit = examined.direct(is_dry_run);
        let wants_trial = args.trial.confirm.is_some();
        let permit = if wants_trial { None } else { direct_permit };
        let result = match (parsed, permit) {
            (Ok(object), None) => {
                let has_now_flag = false;
                let automatic =
                    (!wants_trial).then(|| automatic::announce(env, examined.risk(), has_now_flag));
                let trial = automatic.as_ref().unwrap_or(&args.trial);
                let duration = trial.confirm.unwrap_or_default();

                let change = Change::new("replace", target, with_status(object, &stored));
                return match start::run_with(env, client, trial, duration, &examined, &[change]).await {
                    Ok(ExitStatus::Success) if !trial.detach => Ok(ExitStatus::Success),
                    Ok(not_kept) => {
                        env.console.err(keep(file).map(|place| format!("{place}\n")).unwrap_or_default());
                        Ok(not_kept)
                    }
                    Err(error) => Err(unsaved(error, file)),
                };
            }
            (Ok(object), Some(checked)) => {
                let change = |stored: &Value| Ok(with_status(object.clone(), stored));
                Writer::new(&client, &checked).change("edit", &target, &change).await
            }
            (Err(error), _) => Err(WriteError::Refused(error.into())),
        };

        match result {
            Ok(_) => {
                client.outcome().record().way_back = Some(WayBack::Undo);
                tick::check_command(&client).await;
                env.console.out(&format!("Successfully edited 1 '{}' resource\n", target.kind.name()));
                return Ok(ExitStatus::Success);
            }
            Err(WriteError::Refused(cause)) => {
                (refusal, text) = (describe(&cause, &edited, &target, file.path()), edited)
            }
            Err(WriteError::Unreachable(error)) => return Err(unsaved(error.into(), file)),
        }
    }
}

/// The object without the fields that only nodes write.
fn editable(mut object: Value) -> String {
    object::remove_managed_fields(&mut object);
    if let Some(fields) = object.as_object_mut() {
        fields.shift_remove("status");
    }
    yaml::write(&object)
}

/// The edited object with the status that nodes and other programs have written.
fn with_status(mut object: Value, stored: &Value) -> Value {
    if let (Some(fields), Some(status)) = (object.as_object_mut(), stored.get("status")) {
        fields.insert("status".to_string(), status.clone());
    }
    object
}

/// Opens the editor, and returns the text without comments.
fn edit(editor: &str, path: &Path, refusal: &str, text: &str) -> Result<String, String> {
    let refusal: String = refusal.lines().map(|line| format!("# {line}\n")).collect();
    let failed = |error: io::Error| format!("{}: {error}", path.display());
    std::fs::write(path, format!("{HEADER}{refusal}{text}")).map_err(failed)?;
    // As in git, the variable can contain arguments.
    let status = Command::new("sh").args(["-c", &format!("{editor} \"$1\""), editor]).arg(path).status();
    let status = status.map_err(|error| format!("cannot start the editor {editor}: {error}"))?;
    if !status.success() {
        return Err(format!(
            "the editor {editor} failed ({status}), so nothing was changed; $EDITOR selects another one"
        ));
    }
    let edited = text::decode(&std::fs::read(path).map_err(failed)?);
    let edited = edited.map_err(|error| format!("{}:{}: {error}", path.display(), error.line))?;
    Ok(edited.split_inclusive('\n').filter(|line| !line.starts_with('#')).collect())
}

/// Reads the edited object. It must still be the same one.
fn parse(text: &str, target: &ResourceKey, console: &mut Console) -> Result<Value, String> {
    let mut node = yaml::document(text).map_err(|error| error.message)?.ok_or("the document is empty")?;
    let warnings = manifest::normalize(target.kind, &mut node);
    let object = node.to_value();
    if object["kind"] != target.kind.name() || object::key(target.kind, &object) != *target {
        return Err(format!("kind, name and namespace cannot be changed: this is {target}"));
    }
    for warning in &warnings {
        console.warn(format!("{target}: {warning}"));
    }
    // The node warns of the same fields, so suppress its copies.
    console.warnings().ignore(warnings.iter().map(|warning| format!("{target}: {warning}")));
    Ok(object)
}

/// The message about a refused text. The editor shows the message above the text, which shifts the line numbers. So the message is built
/// twice: once to count its lines, and once with the shifted numbers.
fn describe(refusal: &Refusal, text: &str, target: &ResourceKey, path: &Path) -> Message {
    let unshifted = describe_shifted(refusal, text, target, path, 0);
    let lines_above = HEADER.lines().count() + unshifted.to_string().lines().count();
    describe_shifted(refusal, text, target, path, lines_above)
}

/// The message about a refused text that has `lines_above` other lines before it in the file.
fn describe_shifted(
    refusal: &Refusal,
    text: &str,
    target: &ResourceKey,
    path: &Path,
    lines_above: usize,
) -> Message {
    match yaml::document(&format!("{}{text}", "\n".repeat(lines_above))) {
        Err(error) => Message::from(error.to_string()),
        Ok(Some(mut node)) if !refusal.fields.is_empty() => {
            manifest::normalize(target.kind, &mut node);
            let source = Source { file: path.display().to_string(), document: 1, line: node.line };
            let origin = Origin { source, target: target.clone(), node: Arc::new(node) };
            format!("{}\n  {}", refusal.text.to_string().trim_end(), origin.places(refusal)).into()
        }
        _ if refusal.cause == FailureCause::StaleVersion => {
            let advice = ": another client has changed the object meanwhile. To replace that change, delete the line resourceVersion.";
            refusal.text.clone().then(advice)
        }
        _ => refusal.text.clone(),
    }
}

/// Keeps the edited file, and adds its path to the error.
fn unsaved(error: CommandError, file: NamedTempFile) -> CommandError {
    let place = keep(file).map(|place| format!("; {place}")).unwrap_or_default();
    error.then(format!("\nthe object was not changed{place}"))
}

/// Keeps the text of the operator, and says where it is.
fn keep(file: NamedTempFile) -> Option<String> {
    file.keep().ok().map(|(_, path)| format!("your text is in {}", path.display()))
}
