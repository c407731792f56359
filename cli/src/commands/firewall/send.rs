//! Runs a firewall command such as `allow 443/tcp`: passes it through the gate (`write::gate`), sends it to the node directly or as a
//! trial, and prints the result. Nothing is printed as done before the node has done it.

use appliance_resources::command::{CommandSpec, CommandStatus, WarningReason};
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::kinds::trial;
use appliance_resources::{FailureCause, Message, yaml};
use serde_json::json;

use super::post::{is_import, post};
use crate::args::WriteFlags;
use crate::args::firewall::{ChangeFlags, ObjectFormat};
use crate::args::trial::TrialFlags;
use crate::client::Client;
use crate::client::route::{DryRunOnly, Permit};
use crate::commands::trial::automatic::{self, DURATION};
use crate::commands::trial::start::{self, Started};
use crate::console::outcome::WayBack;
use crate::enforcement::{tick, wait};
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::clock::Clock;
use crate::facts::lagging::{Intent, NotInForce};
use crate::views::change::Made;
use crate::write::change::{self, Change};
use crate::write::gate::{self, Choice, Examined, Passage, TrialCause, WriteKind};
use crate::write::plan::{PlanRequest, Planned};
use crate::{output, views};

/// One command on its way to the node. It caches its dry run and its lock-out check, which several steps need.
pub(crate) struct PendingCommand {
    pub(crate) client: Client,
    pub(crate) spec: CommandSpec,
    /// The result of the dry run, once it was made.
    preview: Option<CommandStatus>,
    /// Whether the caller has the result of `plan`, which `--impact` must not repeat.
    has_plan: bool,
    /// The result of `examine`.
    examined: Option<Examined>,
    /// Whether the real write is a trial that the command line has not asked for, and that `--now` avoids.
    has_unasked_trial: bool,
}

impl PendingCommand {
    pub(crate) fn new(env: &mut Environment, mut spec: CommandSpec) -> Result<PendingCommand, CommandError> {
        // Send the time of this machine if it is plausible, because the node may be a device without a clock.
        if env.now >= EARLIEST {
            spec.now = Some(Time::from(env.now).to_string());
        }
        env.console.outcome().record().intent = Intent::of(&spec);

        Ok(PendingCommand {
            client: env.client()?,
            spec,
            preview: None,
            has_plan: false,
            examined: None,
            has_unasked_trial: false,
        })
    }

    /// Makes the change, or tries it, and prints the result.
    pub(crate) async fn run(
        self,
        env: &mut Environment,
        flags: &ChangeFlags,
    ) -> Result<ExitStatus, CommandError> {
        let kind = if self.spec.local { WriteKind::Local } else { WriteKind::Ordinary };

        self.run_as(env, flags, kind, None).await
    }

    /// Like `run`, for a command whose `kind` has its own rule about trials. `now` is the value of `--now`, or `None` if the command lacks
    /// that flag.
    pub(crate) async fn run_as(
        mut self,
        env: &mut Environment,
        flags: &ChangeFlags,
        kind: WriteKind,
        now: Option<bool>,
    ) -> Result<ExitStatus, CommandError> {
        self.spec.show_objects = flags.objects().is_some();
        let (has_now_flag, is_now) = (now.is_some(), now == Some(true));
        let checked = match self.pass(env, kind, choice(flags, is_now)).await? {
            Passage::Direct(checked) => checked,
            Passage::Trial(TrialCause::Requested) => {
                return self.try_out(env, &flags.trial, |env, status| print(env, flags, status)).await;
            }
            Passage::Trial(TrialCause::Risk) => {
                self.has_unasked_trial = has_now_flag;
                let examined = self.examine(env).await?;
                let trial = automatic::announce(env, examined.risk(), has_now_flag);
                return self.try_out(env, &trial, |env, status| print(env, flags, status)).await;
            }
            Passage::Trial(TrialCause::Usual) => return self.try_protection(env, flags).await,
        };

        self.spec.show_objects |= flags.impact;
        env.console.omits_plan_warnings |= flags.impact;
        let status = self.write(env, &checked).await?;
        self.report(env, flags, &status).await?;
        if flags.impact {
            self.print_impact(env, &status, flags.is_wide()).await?;
        }
        check_unblocked(&status).map(|()| ExitStatus::Success)
    }

    /// Prints the result of a command that is no trial, and waits for the hosts.
    pub(super) async fn report(
        &self,
        env: &mut Environment,
        flags: &ChangeFlags,
        status: &CommandStatus,
    ) -> Result<(), CommandError> {
        // The node responds to a local command only when it enforces the change, or knows that it does not.
        if flags.is_dry_run() || self.spec.local {
            if status.not_in_force {
                self.client.outcome().record().missing = Some(NotInForce::Local);
            }
            print(env, flags, status);
            return Ok(());
        }

        let has_written = status.changed == Some(true) || self.client.has_lost_response();
        let revision = if has_written { status.revision } else { 0 };
        let waiting = WriteFlags { wait: flags.wait, timeout: flags.timeout, ..WriteFlags::default() };

        // Wait for the hosts first, because the tick of the result says that the change is in force.
        let result = wait::until_enforced(&self.client, &waiting, revision, &[]).await;
        print(env, flags, status);
        result
    }

    /// Prints what the objects of a dry run would do.
    pub(crate) async fn print_impact(
        &self,
        env: &mut Environment,
        status: &CommandStatus,
        is_wide: bool,
    ) -> Result<(), CommandError> {
        if self.spec.local {
            return Err("--impact is not for a command with --local".into());
        }
        // The JSON of `--impact` has more than the plan.
        if !self.has_plan || env.console.is_json() {
            self.plan_request(change::of_status(status), is_wide).print_impact(env, &self.client).await?;
        }
        Ok(())
    }

    /// The plan. `None` if nothing changes, or after a warning that it is not known. An error of the dry run is left to the write.
    pub(crate) async fn plan(&mut self, env: &mut Environment, is_wide: bool) -> Option<Planned> {
        let changes = self.changes().await.ok()?;
        if changes.is_empty() {
            return None;
        }

        let planned = self.plan_request(changes, is_wide).for_view(env, &self.client).await;
        self.has_plan = planned.is_some();
        planned
    }

    fn plan_request(&self, changes: Vec<Change>, is_wide: bool) -> PlanRequest {
        let mut request = PlanRequest::of(changes);
        request.wants_advice = self.spec.protect.is_some();
        request.is_wide = is_wide;
        request
    }

    /// The result of a dry run, with its objects.
    pub(super) async fn preview(&mut self) -> Result<&CommandStatus, ClientError> {
        let status = match self.preview.take() {
            Some(status) => status,
            None => {
                post(&self.client, &CommandSpec { show_objects: true, ..self.spec.clone() }, &DryRunOnly)
                    .await?
            }
        };
        Ok(self.preview.insert(status))
    }

    /// Notes that a person has answered the question about this dry run with yes. Without that, the node refuses to cut off a router.
    pub(super) fn agree_to(&mut self, planned: &CommandStatus) {
        self.spec.may_close_forwarding =
            planned.warnings.iter().any(|warning| warning.reason == WarningReason::ClosesForwarding);
    }

    /// The objects that the command would write and delete.
    pub(crate) async fn changes(&mut self) -> Result<Vec<Change>, ClientError> {
        Ok(change::of_status(self.preview().await?))
    }

    /// The decision of the gate. A refusal is an error.
    pub(crate) async fn pass(
        &mut self,
        env: &mut Environment,
        kind: WriteKind,
        choice: Choice,
    ) -> Result<Passage, CommandError> {
        let of_real_write =
            gate::certain_trial(env, &self.client, kind, Choice { is_dry_run: false, ..choice });
        self.has_unasked_trial = matches!(of_real_write, Ok(Some(TrialCause::Usual)));

        match gate::certain_trial(env, &self.client, kind, choice)? {
            Some(cause) => Ok(Passage::Trial(cause)),
            None => self.examine(env).await?.pass(env, kind, choice),
        }
    }

    /// Warns if the command can cut off the operator. The node is asked only once, so a command can warn before its question.
    pub(super) async fn examine(&mut self, env: &mut Environment) -> Result<&Examined, ClientError> {
        let examined = match self.examined.take() {
            Some(examined) => examined,
            None => {
                let PendingCommand { client, spec, preview, .. } = &*self;
                let dry_run = async |spec: &CommandSpec| post(client, spec, &DryRunOnly).await;
                Box::pin(gate::examine_command(env, client, spec, preview.as_ref(), dry_run)).await?
            }
        };
        Ok(self.examined.insert(examined))
    }

    /// Makes the change without a trial.
    pub(crate) async fn write(
        &self,
        env: &mut Environment,
        permit: &dyn Permit,
    ) -> Result<CommandStatus, CommandError> {
        let status = post(&self.client, &self.spec, permit).await?;
        self.client.outcome().of_command(&status);
        if !permit.is_dry_run() {
            let way_back = if self.spec.local { WayBack::OppositeCommand } else { WayBack::Undo };
            self.client.outcome().record().way_back = Some(way_back);
        }
        warn(env, &status);

        // Only a dry run gets here with such a trial. It does not fail, because it is also the preview for `--now`.
        let objects = status.written.len() + status.deleted.len();
        if self.has_unasked_trial && objects > trial::OBJECTS_MAX {
            env.console.warn(format!(
                "this change has {objects} rules and other objects, but its trial can have only {}. So it needs --now",
                trial::OBJECTS_MAX
            ));
        }
        Ok(self.without_listed_rules(status))
    }

    /// Summarises the rules of an import, which the preview has listed already.
    fn without_listed_rules(&self, mut status: CommandStatus) -> CommandStatus {
        if is_import(&self.spec) {
            views::change::summarise_imported_rules(&mut status);
        }
        status
    }

    /// The usual trial of `protect` and `import`. A script does not wait for the decision.
    async fn try_protection(
        self,
        env: &mut Environment,
        flags: &ChangeFlags,
    ) -> Result<ExitStatus, CommandError> {
        let trial = TrialFlags { confirm: Some(DURATION), detach: !env.interactive, ..TrialFlags::default() };
        let report = |env: &mut Environment, status: &CommandStatus| {
            print(env, flags, status);
            if trial.detach
                && let Some(name) = &status.trial
            {
                let warning =
                    Message::from(format!("this is only a trial, which ends in {}s. ", DURATION.as_secs()))
                        .then("To keep the protection, log in again and run ")
                        .mention(format!("trial confirm {name}"))
                        .then(". With --now, protect needs no confirmation");
                env.console.warn(warning);
            }
        };
        self.try_out(env, &trial, report).await
    }

    /// Starts a trial, and waits for the decision. Calls `report` when the trial is in force, or if there is nothing to try.
    pub(crate) async fn try_out(
        mut self,
        env: &mut Environment,
        flags: &TrialFlags,
        report: impl FnOnce(&mut Environment, &CommandStatus),
    ) -> Result<ExitStatus, CommandError> {
        let duration = flags.confirm.unwrap_or_default();
        self.spec.trial = Some(format!("{}s", duration.as_secs()));
        self.spec.show_objects = true;
        if self.examined.is_none() {
            // The check needs the objects of the trial, and an earlier preview has those of a direct write.
            self.preview = None;
        }

        // A command that changes nothing needs nobody who can confirm it.
        let has_unasked_trial = self.has_unasked_trial && !is_import(&self.spec);
        if self.preview().await.map_err(|error| refusal_of_trial(error, has_unasked_trial))?.changed
            == Some(true)
        {
            let client = start::checked_client(env, flags)?;
            start::check_probes(flags).await?;
            self.examine(env).await?;
            self.client = client;
        }
        let examined = self.examine(env).await?;
        let (checked, risk) = (examined.for_trial(), examined.risk().clone());

        let status = match post(&self.client, &self.spec, &checked).await {
            // The response to a retry has only the name and the revision of the trial.
            Ok(CommandStatus { trial: trial @ Some(_), revision, written, deleted, .. })
                if written.is_empty() && deleted.is_empty() =>
            {
                CommandStatus { trial, revision, ..self.preview.take().unwrap_or_default() }
            }
            Ok(status) => status,
            Err(error) => return start::failed(env, error),
        };
        self.client.outcome().of_command(&status);
        warn(env, &status);

        let status = self.without_listed_rules(status);
        let Some(name) = status.trial.clone() else {
            tick::check_command(&self.client).await;
            report(env, &status);
            return check_unblocked(&status).map(|()| ExitStatus::Success);
        };
        let started = Started { name, revision: status.revision, duration, named: self.spec.named() };
        let exit =
            Box::pin(start::follow(env, &self.client, flags, &started, &risk, |env| report(env, &status)))
                .await?;
        check_unblocked(&status).map(|()| exit)
    }
}

/// What these flags ask of the gate.
pub(super) fn choice(flags: &ChangeFlags, now: bool) -> Choice {
    Choice { is_dry_run: flags.is_dry_run(), now, confirm: flags.trial.confirm.is_some() }
}

/// The node advises several smaller trials. A user who has asked for no trial must also learn how to do without one.
fn refusal_of_trial(error: ClientError, has_unasked_trial: bool) -> CommandError {
    let error = start::refusal(error);
    if !has_unasked_trial || error.cause != FailureCause::TooLargeForTrial {
        return error;
    }

    error.then(". Or check the change with --dry-run, and add --now")
}

/// Prints the warnings that are not printed yet.
pub(super) fn warn(env: &mut Environment, status: &CommandStatus) {
    for warning in &status.warnings {
        env.console.outcome().record().note_warning(warning.reason, warning.text());
    }
    let warnings = status.warnings.iter().filter(|warning| warning.reason != WarningReason::StillBlocked);
    env.console.warn_of(warnings);
}

/// Fails if an address is still blocked after `unblock`. Scripts rely on the exit status to know that the address is free.
fn check_unblocked(status: &CommandStatus) -> Result<(), CommandError> {
    let remaining = status.warnings.iter().filter(|warning| warning.reason == WarningReason::StillBlocked);
    let remaining = Message::join(remaining.map(|warning| warning.text()), "\n");
    if remaining.is_empty() { Ok(()) } else { Err(remaining.into()) }
}

/// Prints the result of a command. With `-o`, standard output has only the objects, and the messages go to standard error.
pub(super) fn print(env: &mut Environment, flags: &ChangeFlags, status: &CommandStatus) {
    let made = match (&status.trial, flags.is_dry_run()) {
        (Some(_), _) => Made::OnTrial,
        (None, true) => Made::DryRun,
        (None, false) => Made::Stored,
    };
    if flags.impact {
        env.console
            .outcome()
            .note_preview(&views::change::preview(status, Clock::relative(env.now)).join("\n"));
    }

    let (missing, clock) = (env.console.outcome().take_missing(), env.clock());
    let view = |screen| views::change::results(screen, status, made, missing, clock);
    let Some(format) = flags.objects() else { return env.console.show(view(env.console.screen())) };

    env.console.show_aside(view);
    env.console.out(&match format {
        ObjectFormat::Yaml => status.objects.iter().map(yaml::write).collect::<Vec<_>>().join("---\n"),
        ObjectFormat::Json => output::json::render(&json!(status.objects)),
    });
}

/// The values of a flag. `None` if the command line does not have it.
pub(crate) fn if_given<T: Clone>(values: &[T]) -> Option<Vec<T>> {
    if values.is_empty() { None } else { Some(values.to_vec()) }
}
