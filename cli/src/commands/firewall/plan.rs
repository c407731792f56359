//! The changes of one command, and what it says about them.

use std::time::Duration;

use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::{AnyResource, Kind, yaml};
use serde_json::{Value, json};

use crate::args::WriteFlags;
use crate::args::firewall::{ChangeFlags, ObjectFormat};
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::commands::login_check;
use crate::commands::transaction::{self, Change};
use crate::commands::trial::start;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::{object, output, wait};

/// A larger change, which only a long list has, takes several revisions. A node accepts 16 MiB at once.
const TRANSACTION_BYTES_MAX: usize = 15 * 1024 * 1024;

#[derive(Default)]
pub(super) struct Plan {
    changes: Vec<Change>,
    /// The objects that the command asks for, also those that are stored already.
    objects: Vec<Value>,
    /// What the command has done.
    lines: Vec<String>,
    /// Whether the change can lock the user out.
    pub(super) can_close_ssh: bool,
}

impl Plan {
    /// Writes an object, unless it is equal to `stored`. Returns whether it does.
    pub(super) fn put(&mut self, mut wanted: AnyResource, stored: Option<&AnyResource>) -> bool {
        wanted.set_defaults();
        let mut object = manifest(&wanted);
        let differs = stored.is_none_or(|stored| manifest(stored) != object);
        self.objects.push(object.clone());
        if let Some(version) = wanted.meta().resource_version.as_deref() {
            object::set_version(&mut object, version);
        }
        self.changes.extend(differs.then(|| Change::new("apply", wanted.key(), object)));
        differs
    }

    pub(super) fn keep(&mut self, stored: &AnyResource) {
        self.objects.push(manifest(stored));
    }

    pub(super) fn delete(&mut self, stored: &AnyResource) {
        self.changes.push(Change::deletion(&stored.key(), None));
    }

    pub(super) fn say(&mut self, line: String) {
        self.lines.push(line);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The objects that will be written.
    pub(super) fn written(&self) -> impl Iterator<Item = &Value> {
        self.changes.iter().filter(|change| change.operation != "delete").map(|change| &change.object)
    }

    /// Makes the changes, or tries them with `trial`.
    pub(super) async fn run(
        self,
        env: &mut Environment,
        client: &Client,
        flags: &ChangeFlags,
        trial: &TrialFlags,
    ) -> Result<ExitStatus, CommandError> {
        if trial.confirm.is_some() && !self.is_empty() {
            self.print(env, flags, " (on trial)");
            return self.try_out(env, trial).await;
        }
        if self.can_close_ssh {
            let without_sets =
                self.changes.iter().filter(|change| change.target.kind != Kind::GlobalNetworkSet);
            login_check::warn(env, client, without_sets.cloned()).await;
        }
        let (parts, is_dry_run, mut revision) = (self.parts(), flags.dry_run.is_some(), 0);
        // A refusal of the last part must not leave a part of a list.
        for part in parts.iter().filter(|_| is_dry_run || parts.len() > 1) {
            transaction::commit(client, part, true).await?;
        }
        for part in parts.iter().filter(|_| !is_dry_run) {
            revision =
                transaction::commit(client, part, false).await?.first().map_or(0, |written| written.revision);
        }
        self.print(env, flags, if is_dry_run { " (dry run)" } else { "" });
        let waiting = WriteFlags { wait: flags.wait, timeout: flags.timeout, ..WriteFlags::default() };
        wait::until_enforced(client, &waiting, revision, &[]).await?;
        Ok(ExitStatus::Success)
    }

    /// Starts a trial with the changes.
    pub(super) async fn try_out(
        self,
        env: &mut Environment,
        trial: &TrialFlags,
    ) -> Result<ExitStatus, CommandError> {
        start::run(env, trial, trial.confirm.unwrap_or_default(), &self.changes).await
    }

    /// The changes for each transaction.
    fn parts(&self) -> Vec<&[Change]> {
        let (mut parts, mut start, mut bytes) = (Vec::new(), 0, 0);
        for (index, change) in self.changes.iter().enumerate() {
            let size = change.object.to_string().len();
            bytes += size;
            if bytes > TRANSACTION_BYTES_MAX {
                parts.push(&self.changes[start..index]);
                (start, bytes) = (index, size);
            }
        }
        parts.push(&self.changes[start..]);
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// With `-o`, standard output has only the objects.
    fn print(&self, env: &mut Environment, flags: &ChangeFlags, suffix: &str) {
        let text: String = self.lines.iter().map(|line| format!("{line}{suffix}\n")).collect();
        let Some(format) = flags.output else { return env.console.out(&text) };
        env.console.err(&text);
        env.console.out(&match format {
            ObjectFormat::Yaml => self.objects.iter().map(yaml::write).collect::<Vec<_>>().join("---\n"),
            ObjectFormat::Json => output::json::render(&json!(self.objects)),
        });
    }
}

/// The object as a user would write it.
pub(super) fn manifest(object: &AnyResource) -> Value {
    let mut manifest = object::without_server_fields(object.to_value());
    object::take_version(&mut manifest);
    manifest
}

/// The end of something that lasts for `lifetime`, as a multiple of `step` seconds.
pub(super) fn end(
    env: &Environment,
    lifetime: Option<Duration>,
    step: u64,
) -> Result<Option<Time>, CommandError> {
    let Some(lifetime) = lifetime else { return Ok(None) };
    if env.now < EARLIEST {
        return Err(
            "--for needs the time, but the clock of this machine is not set; run the command on another host"
                .into(),
        );
    }
    Ok(Some(Time((Time::from(env.now + lifetime).0 + 1).next_multiple_of(step))))
}

/// Whether something that ends at `stored` lasts as long as a command with the end `wanted` asks. `--for` never shortens.
pub(super) fn lasts(stored: Option<Time>, wanted: Option<Time>) -> bool {
    stored.is_none() || (wanted.is_some() && stored >= wanted)
}

/// ` until TIME`, or nothing.
pub(super) fn until(end: Option<Time>) -> String {
    end.map(|end| format!(" until {end}")).unwrap_or_default()
}

/// A text as a part of a name. If that loses something, the name needs a hash too.
pub(super) fn slug(text: &str) -> String {
    /// The whole name should fit into a table.
    const CHARACTERS_MAX: usize = 44;
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let slug: String =
        words.collect::<Vec<_>>().join("-").to_lowercase().chars().take(CHARACTERS_MAX).collect();
    slug.trim_end_matches('-').to_owned()
}
