//! Runs a command for every resource of the input, prints each result (`-v`) and the summary, and waits (`--wait`).
//!
//! The batch continues after an error, as in calicoctl. Only an unreachable node ends it.

use appliance_resources::manifest::Source;
use appliance_resources::{Message, ResourceKey};

use crate::args::trial::TrialFlags;
use crate::args::{DryRun, Input, WriteFlags};
use crate::client::Client;
use crate::commands::held_warnings::HeldWarnings;
use crate::commands::login_check;
use crate::commands::transaction::{self, Change};
use crate::commands::trial::{automatic, start};
use crate::commands::writer::{
    WriteError, Writer, Written, check_before_transaction, check_create, check_offline,
};
use crate::enforcement::wait;
use crate::environment::Environment;
use crate::error::origin::Origin;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest::{self, Manifest};
use crate::output::summary::{Effect, ResourceResult, Verb, summarise};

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
    if verb == Verb::Validate || flags.dry_run == Some(DryRun::Client) {
        for manifest in &manifests {
            let checked = if verb == Verb::Create { check_create(manifest) } else { Ok(()) };
            let result =
                checked.and_then(|()| check_offline(manifest)).map(|()| Written::local(Effect::Valid));
            batch.add(env, &manifest.target, Some(&manifest.origin), result.map_err(WriteError::Refused))?;
        }
        return batch.finish(env, None).await;
    }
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
    let client = env.client()?;
    let planned = manifests.iter().map(|manifest| Change::of_manifest(verb.infinitive(), manifest));
    let cuts_off = login_check::warn(env, &client, planned).await;
    if cuts_off && flags.dry_run.is_none() && automatic::is_possible(env, &client) {
        return automatic::run(env, &changes(verb, &manifests)?).await;
    }

    let writer = Writer::new(&client, flags.dry_run);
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
    warnings.release(&client).await;
    drop(activity);
    batch.finish(env, Some(&client)).await
}

/// The changes of a transaction or a trial.
pub(crate) fn changes(verb: Verb, manifests: &[Manifest]) -> Result<Vec<Change>, CommandError> {
    let change = |manifest: &Manifest| {
        check_before_transaction(verb.infinitive(), manifest).map_err(|why| manifest.origin.lines(&why))?;
        Ok(Change::of_manifest(verb.infinitive(), manifest))
    };
    manifests.iter().map(change).collect()
}

/// The results up to now.
pub(crate) struct Batch<'a> {
    verb: Verb,
    flags: &'a WriteFlags,
    results: Vec<ResourceResult>,
    /// The last revision that this batch wrote.
    revision: u64,
    /// The objects that this batch created or updated.
    written: Vec<ResourceKey>,
    /// The lines with the positions of the errors. calicoctl's messages do not contain them.
    places: String,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(verb: Verb, flags: &'a WriteFlags) -> Batch<'a> {
        Batch { verb, flags, results: Vec::new(), revision: 0, written: Vec::new(), places: String::new() }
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
                Ok(written.effect)
            }
            Err(WriteError::Refused(cause)) => {
                self.places.extend(origin.map(|origin| format!("  {}\n", origin.places(&cause))));
                Err(if origin.is_some() { cause.text } else { cause.calicoctl_wording() })
            }
            Err(WriteError::Unreachable(error)) => return Err(error.into()),
        };
        if self.flags.verbose {
            self.print_result(env, target, origin.map(|origin| &origin.source), &result);
        }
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
        let cuts_off = login_check::warn(env, client, changes.iter().cloned()).await;
        if cuts_off && self.flags.dry_run.is_none() && automatic::is_possible(env, client) {
            return automatic::run(env, changes).await;
        }

        let results = transaction::commit(client, changes, self.flags.dry_run.is_some()).await?;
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
        self,
        env: &mut Environment,
        client: Option<&Client>,
    ) -> Result<ExitStatus, CommandError> {
        let summary = summarise(self.verb, &self.results, dry_run_suffix(self.flags.dry_run));
        env.console.out(&summary.out);
        env.console.err(&summary.err);
        env.console.err(&self.places);

        let should_wait = self.revision > 0 || !summary.failed;
        if should_wait && let Some(client) = client {
            wait::until_enforced(client, self.flags, self.revision, &self.written).await?;
        }
        Ok(if summary.failed { ExitStatus::Failure } else { ExitStatus::Success })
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
