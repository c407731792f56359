//! `create`, `apply`, `replace` and `validate`: handles each resource of the input, prints each result (`-v`) and the summary, and waits
//! for the hosts (`--wait`). `delete` and `apply --prune` use the same `Batch`.
//!
//! The batch continues after an error, as in calicoctl. Only an unreachable node ends it. At a terminal over SSH, the accepted resources
//! are written in one revision, because a part of them could lock the operator out.
//!
//! The *gate* (`write::gate`) checks whether a change can lock the operator out. Its `Forecast` says which resources will be refused, by
//! their position in the input. The check holds only if exactly the other resources are written.

use std::collections::BTreeMap;

use appliance_resources::manifest::Source;
use appliance_resources::name_list::first_names;
use appliance_resources::{Kind, Message, ResourceKey};
use serde_json::json;

use crate::args::trial::TrialFlags;
use crate::args::{DryRun, Input, WriteFlags};
use crate::client::Client;
use crate::client::api_path::object_path;
use crate::commands::trial::{automatic, start};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::error::origin::Origin;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest::{self, Manifest};
use crate::output::summary::{Effect, ResourceResult, Verb, summarise};
use crate::write::change::Change;
use crate::write::forecast::Forecast;
use crate::write::gate::{self, Checked, Objects, Session, warn_of_invalid_check};
use crate::write::held_warnings::HeldWarnings;
use crate::write::transaction;
use crate::write::writer::{
    WriteError, Writer, Written, check_before_transaction, check_create, check_offline,
};

/// Upper limit for the resources that the warning about a partial write names.
const WRITTEN_NAMED_MAX: usize = 20;

/// Runs `create`, `apply`, `replace` or `validate` for each resource of the input.
pub(crate) async fn run(
    verb: Verb,
    input: &Input,
    flags: &WriteFlags,
    trial: &TrialFlags,
    skip_exists: bool,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let Some(manifests) = manifest::read(input, env)? else { return Ok(ExitStatus::Success) };
    let mut batch = Batch::new(verb, flags);

    // `validate` and a client dry run need no node.
    if verb == Verb::Validate || flags.dry_run == Some(DryRun::Client) {
        for manifest in &manifests {
            let checked = if verb == Verb::Create { check_create(manifest) } else { Ok(()) };
            let result =
                checked.and_then(|()| check_offline(manifest)).map(|()| Written::local(Effect::Valid));
            batch.add(env, &manifest.target, Some(&manifest.origin), result.map_err(WriteError::Refused))?;
        }
        return batch.finish(env, None).await;
    }

    // All or nothing: a trial or a transaction.
    if flags.atomic || trial.confirm.is_some() {
        if skip_exists {
            return Err("--skip-exists cannot be combined with --atomic and --confirm".into());
        }
        let changes = changes(verb, &manifests)?;
        if let Some(duration) = trial.confirm {
            return start::run_yaml(env, trial, duration, &changes).await;
        }
        let client = env.client()?;
        return batch.commit(env, &client, &changes).await;
    }
    // Otherwise the gate decides whether the resources are written together or one by one.
    let client = env.client()?;

    let mut planned = Vec::new();
    let mut known = Forecast::default();
    for (position, manifest) in manifests.iter().enumerate() {
        planned.push(Change::of_manifest(verb.infinitive(), manifest).without_stored_fields());
        if let Err(refusal) = check_before_transaction(verb.infinitive(), manifest) {
            known.refused.insert(position, refusal);
        }
    }

    match Box::pin(batch.guard(env, &client, &planned, known, skip_exists)).await? {
        Guarded::Done(exit) => Ok(exit),
        Guarded::OneByOne(checked) => {
            write_each(batch, env, &client, &checked, &manifests, skip_exists).await
        }
    }
}

async fn write_each(
    mut batch: Batch<'_>,
    env: &mut Environment,
    client: &Client,
    checked: &Checked,
    manifests: &[Manifest],
    skip_exists: bool,
) -> Result<ExitStatus, CommandError> {
    let verb = batch.verb;
    let writer = Writer::new(client, checked);
    let progress = env.console.progress();
    let activity = progress.begin("");
    let mut warnings = HeldWarnings::new(env.console.warnings());
    for (done, manifest) in manifests.iter().enumerate() {
        activity.update(format_args!("{} {done} of {} resources", verb.participle(), manifests.len()));
        let result = match verb {
            Verb::Create => writer.create(manifest, skip_exists).await,
            Verb::Apply => writer.apply(manifest).await,
            _ => writer.replace(manifest).await,
        };
        warnings.add(manifest, &result);
        if let Err(error) = batch.add(env, &manifest.target, Some(&manifest.origin), result) {
            return Err(batch.interrupted(error, manifests.len()));
        }
    }
    warnings.release(client).await;
    drop(activity);
    batch.finish(env, Some(client)).await
}

/// The changes of a transaction or a trial.
pub(crate) fn changes(verb: Verb, manifests: &[Manifest]) -> Result<Vec<Change>, CommandError> {
    let change = |manifest: &Manifest| {
        check_before_transaction(verb.infinitive(), manifest).map_err(|why| manifest.origin.lines(&why))?;
        Ok(Change::of_manifest(verb.infinitive(), manifest))
    };
    manifests.iter().map(change).collect()
}

/// What is left to do after the gate.
pub(super) enum Guarded {
    /// The changes were written or tried together.
    Done(ExitStatus),
    /// The caller writes them one by one.
    OneByOne(Checked),
}

/// Collects the result of each resource, for the summary.
pub(crate) struct Batch<'a> {
    verb: Verb,
    flags: &'a WriteFlags,
    results: Vec<ResourceResult>,
    /// The last revision that this batch wrote.
    revision: u64,
    /// The objects that this batch created or updated.
    written: Vec<ResourceKey>,
    /// The position in the input of each error, one per line. calicoctl's messages do not contain them.
    places: String,
    /// Each object that this batch has changed, with the effect.
    changed: Vec<String>,
    /// Which objects the lock-out check expected the node to refuse. If the results differ, that check was invalid.
    forecast: Option<Forecast>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(verb: Verb, flags: &'a WriteFlags) -> Batch<'a> {
        Batch {
            verb,
            flags,
            results: Vec::new(),
            revision: 0,
            written: Vec::new(),
            places: String::new(),
            changed: Vec::new(),
            forecast: None,
        }
    }

    /// Passes the changes through the gate. They become a trial if they can lock the operator out, and one transaction at a terminal over
    /// SSH. Otherwise the caller gets the permit to write them one by one.
    ///
    /// `known` has the changes that `ctl` itself refuses, and `skips` is the flag `--skip-exists` or `--skip-not-exists`.
    pub(super) async fn guard(
        &mut self,
        env: &mut Environment,
        client: &Client,
        changes: &[Change],
        mut known: Forecast,
        skips: bool,
    ) -> Result<Guarded, CommandError> {
        if skips && changes.len() > transaction::LISTED_MAX && client.knows_ssh() {
            add_skipped(client, changes, &mut known).await?;
        }

        let mut examined = gate::examine(env, client, Objects::Batch(changes, known)).await?;
        let forecast = examined.forecast.take();
        let Some(checked) = examined.direct(self.flags.dry_run.is_some()) else {
            let tried = for_trial(client, changes, &forecast.unwrap_or_default(), skips).await?;
            return automatic::run(env, &examined, &tried).await.map(Guarded::Done);
        };

        // The guards of the node treat the deletion of a Node specially, but only outside of a transaction.
        let deletes_node =
            self.verb == Verb::Delete && changes.iter().any(|change| change.target.kind == Kind::Node);
        let can_stop_halfway = changes.len() > 1 && self.flags.dry_run.is_none();
        match forecast {
            Some(forecast)
                if can_stop_halfway && !deletes_node && Session::of(env, client).is_ssh_terminal =>
            {
                self.commit_accepted(env, client, &checked, changes, &forecast, skips)
                    .await
                    .map(Guarded::Done)
            }
            forecast => {
                self.forecast = forecast;
                Ok(Guarded::OneByOne(checked))
            }
        }
    }

    /// Writes exactly the checked objects, in one revision, and reports the others as refused or skipped.
    async fn commit_accepted(
        &mut self,
        env: &mut Environment,
        client: &Client,
        checked: &Checked,
        changes: &[Change],
        forecast: &Forecast,
        skips: bool,
    ) -> Result<ExitStatus, CommandError> {
        let accepted = forecast.written(changes);
        let mut written = BTreeMap::new();
        if !accepted.is_empty() {
            let results = transaction::commit(client, &accepted, checked).await?;
            written.extend(accepted.into_iter().map(|change| change.target).zip(results));
        }

        for (position, change) in changes.iter().enumerate() {
            let result = match forecast.refused.get(&position) {
                Some(_) if skips && matches!(can_skip(client, change).await, Ok(true)) => {
                    Ok(Written::local(Effect::Skipped))
                }
                Some(refusal) => Err(WriteError::Refused(refusal.clone())),
                None => Ok(written.remove(&change.target).unwrap_or(Written::local(Effect::Unchanged))),
            };
            self.add(env, &change.target, change.origin.as_ref(), result)?;
        }
        self.finish(env, Some(client)).await
    }

    /// Adds one result. `origin` is the position of the object, if it comes from a file.
    pub(crate) fn add(
        &mut self,
        env: &mut Environment,
        target: &ResourceKey,
        origin: Option<&Origin>,
        result: Result<Written, WriteError>,
    ) -> Result<(), CommandError> {
        let result = match result {
            Ok(written) => {
                self.revision = self.revision.max(written.revision);
                if written.revision > 0 && written.effect != Effect::Deleted {
                    self.written.push(target.clone());
                }
                if matches!(written.effect, Effect::Created | Effect::Configured | Effect::Deleted) {
                    self.changed.push(format!("{} {target}", written.effect.as_str()));
                }
                Ok(written.effect)
            }
            Err(WriteError::Refused(cause)) => {
                self.warn_of_unforeseen_refusal(env);
                self.places.extend(origin.map(|origin| format!("  {}\n", origin.places(&cause))));
                Err(if origin.is_some() { cause.text } else { cause.calicoctl_wording() })
            }
            Err(WriteError::Unreachable(error)) => {
                self.warn_of_partial_write(env, self.forecast.is_some());
                return Err(error.into());
            }
        };
        if self.flags.verbose {
            self.print_result(env, target, origin.map(|origin| &origin.source), &result);
        }
        env.console.push_json("objects", || {
            let (effect, error) = (
                result.as_ref().ok().map(|effect| effect.as_str()),
                result.as_ref().err().map(Message::to_string),
            );
            json!({"kind": target.kind.name(), "name": target.name, "effect": effect, "error": error})
        });
        self.results.push(ResourceResult { kind: target.kind, result });
        Ok(())
    }

    /// Makes all changes in one revision, or none of them (`--atomic`).
    pub(crate) async fn commit(
        mut self,
        env: &mut Environment,
        client: &Client,
        changes: &[Change],
    ) -> Result<ExitStatus, CommandError> {
        let examined = gate::examine(env, client, Objects::Transaction(changes)).await?;
        let Some(checked) = examined.direct(self.flags.dry_run.is_some()) else {
            return automatic::run(env, &examined, changes).await;
        };

        let results = transaction::commit(client, changes, &checked).await?;
        for (change, written) in changes.iter().zip(results) {
            if written.effect == Effect::Deleted && self.verb == Verb::Apply {
                // A pruned object is always named, and does not count as applied.
                self.revision = self.revision.max(written.revision);
                self.print_result(env, &change.target, None, &Ok(written.effect));
            } else {
                self.add(env, &change.target, None, Ok(written))?;
            }
        }
        self.finish(env, Some(client)).await
    }

    /// Adds to the error that ended the batch how many resources were handled before it, and which were refused.
    pub(crate) fn interrupted(&self, mut error: CommandError, total: usize) -> CommandError {
        let refused: Vec<&Message> =
            self.results.iter().filter_map(|entry| entry.result.as_ref().err()).collect();
        let done = self.results.len() - refused.len();
        if done > 0 {
            error.message +=
                format!("\n{} {done} of {total} resources before this error", self.verb.participle());
        }
        if !refused.is_empty() {
            error.message += Message::from("\nhit error: [").then(Message::join(refused, " "));
            error.message += format!("]\n{}", self.places).trim_end();
        }
        error
    }

    fn print_result(
        &self,
        env: &mut Environment,
        target: &ResourceKey,
        source: Option<&Source>,
        result: &Result<Effect, Message>,
    ) {
        match result {
            Ok(effect) => {
                let suffix = dry_run_suffix(self.flags.dry_run);
                env.console.out(&format!("{target} {}{suffix}\n", effect.as_str()));
            }
            Err(cause) => {
                let source = source.map(|source| format!("{source}: ")).unwrap_or_default();
                env.console.err(Message::from(format!("{source}{target} failed: ")).then(cause).then("\n"));
            }
        }
    }

    /// Prints the summary. With `--wait`, waits until every member enforces the last write.
    pub(crate) async fn finish(
        &self,
        env: &mut Environment,
        client: Option<&Client>,
    ) -> Result<ExitStatus, CommandError> {
        let summary = summarise(self.verb, &self.results, dry_run_suffix(self.flags.dry_run));
        if summary.failed {
            self.warn_of_partial_write(env, self.differs_from_forecast());
        }
        env.console.out(&summary.out);
        env.console.err(&summary.err);
        env.console.err(&self.places);

        // There is nothing to wait for if the batch has failed without writing anything.
        let should_wait = self.revision > 0 || !summary.failed;
        if should_wait && let Some(client) = client {
            wait::until_enforced(client, self.flags, self.revision, &self.written).await?;
        }
        Ok(if summary.failed { ExitStatus::Failure } else { ExitStatus::Success })
    }

    /// Warns at once if an object is refused that the lock-out check has counted on. The next object can lock the operator out if it needs
    /// the refused one, so this warning cannot wait for the summary.
    fn warn_of_unforeseen_refusal(&self, env: &mut Environment) {
        if let Some(forecast) = &self.forecast
            && !forecast.refused.contains_key(&self.results.len())
            && self.flags.dry_run.is_none()
        {
            warn_of_invalid_check(env);
        }
    }

    /// Warns which objects were written before a failure, which calicoctl's summary does not say. `is_unchecked` adds a warning that the
    /// lock-out check has assumed another set of objects.
    fn warn_of_partial_write(&self, env: &mut Environment, is_unchecked: bool) {
        if self.changed.is_empty() || self.flags.dry_run.is_some() {
            return;
        }

        let changed = first_names(&self.changed, WRITTEN_NAMED_MAX);
        env.console.warn(format!("a part of the change was written: {changed}"));
        if is_unchecked {
            warn_of_invalid_check(env);
        }
    }

    fn differs_from_forecast(&self) -> bool {
        let Some(forecast) = &self.forecast else { return false };

        self.results.iter().enumerate().any(|(position, entry)| {
            let is_left_out = matches!(entry.result, Err(_) | Ok(Effect::Skipped));
            is_left_out != forecast.refused.contains_key(&position)
        })
    }
}

/// Adds to `known` the changes that will be skipped, by reading each object. A dry run names only the first refusals, so a long file would
/// need many dry runs.
async fn add_skipped(client: &Client, changes: &[Change], known: &mut Forecast) -> Result<(), ClientError> {
    for (position, change) in changes.iter().enumerate() {
        if can_skip(client, change).await? {
            // The operator sees this text only if the change cannot be skipped after all.
            let why = format!("another client has changed {} meanwhile", change.target);
            known.refused.entry(position).or_insert(why.into());
        }
    }
    Ok(())
}

/// The changes for a trial: all that are not skipped. A trial is atomic, so any other refusal is an error.
async fn for_trial(
    client: &Client,
    changes: &[Change],
    forecast: &Forecast,
    skips: bool,
) -> Result<Vec<Change>, CommandError> {
    let mut refused = Vec::new();
    for (position, refusal) in &forecast.refused {
        if !skips || !can_skip(client, &changes[*position]).await? {
            refused.push((*position, refusal.clone()));
        }
    }

    if refused.is_empty() {
        return Ok(forecast.written(changes));
    }
    let start = Message::from("nothing was changed, because the change needs a trial, and ");
    Err(start.then(transaction::refusal(&refused, changes)).into())
}

/// Whether the object of a creation exists, or that of a deletion is missing.
async fn can_skip(client: &Client, change: &Change) -> Result<bool, ClientError> {
    match client.get(&object_path(&change.target)).await {
        Ok(_) => Ok(change.operation == "create"),
        Err(error) if error.is_connection() => Err(error),
        Err(error) => Ok(change.operation == "delete" && error.is_not_found(&change.target)),
    }
}

/// Marks the messages of a dry run.
pub(crate) fn dry_run_suffix(dry_run: Option<DryRun>) -> &'static str {
    match dry_run {
        None => "",
        Some(DryRun::Client) => " (client dry run)",
        Some(DryRun::Server) => " (server dry run)",
    }
}
