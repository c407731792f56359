//! The *gate*: the check that keeps a change of rules from locking the operator out unnoticed. Each function that sends such a change needs
//! a [`Checked`], which only this module can make.
//!
//! A command first lets the gate examine its change, which prints the warnings. [`Examined::pass`] then chooses between a direct write
//! and a trial, as [`mode`] says. A change that cannot be tried, such as a join, needs the [`Consent`] of the operator instead.
//!
//! `login_check` asks the node whether a write locks the operator out, and `without_trial` gets the plans of the other changes.

mod login_check;
mod mode;
mod without_trial;

use appliance_protocol::queries::login_check::Risk;
use appliance_resources::TrialSpec;
use appliance_resources::command::{CommandSpec, CommandStatus};
use appliance_resources::name_list::{NAMED_MAX, first_names};

pub(crate) use self::login_check::{PARTS_OF_TRIAL, warn_of_invalid_check};
pub(crate) use self::mode::{Choice, Session, TrialCause, WriteKind, page_needs_trial, risk_in};
use self::mode::{WriteMode, write_mode};
pub(crate) use self::without_trial::{Consent, Untried, ask_if_access_is_lost};
use super::change::Change;
use super::forecast::Forecast;
use crate::client::Client;
use crate::client::route::Permit;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::CommandError;

const NARROWS_SSH: &str = "nothing was changed, because this narrows SSH. Add --confirm 2m, so that the change ends unless you can \
                           log in again, or --now";

/// The permit to send a change.
pub(crate) struct Checked {
    is_dry_run: bool,
}

/// The objects of a write, and how they are written.
pub(crate) enum Objects<'a> {
    /// The node stores all of them or none.
    Transaction(&'a [Change]),
    /// The command continues after a refused one. The forecast has those that `ctl` refuses by itself.
    Batch(&'a [Change], Forecast),
    /// Each update is repeated if another client has changed its object.
    Updates(&'a [Change]),
    /// The planner has made them, and has printed its own warnings.
    Planned(&'a [Change]),
    /// The hosts enforce them on trial already.
    OnTrial(&'a TrialSpec),
}

/// A change whose warnings are printed.
pub(crate) struct Examined {
    risk: Risk,
    session: Session,
    /// For a batch: the objects that the node will refuse, if the risk depends on them.
    pub(crate) forecast: Option<Forecast>,
}

/// How a change passes the gate.
pub(crate) enum Passage {
    Direct(Checked),
    /// [`Examined::for_trial`] gives the permit.
    Trial(TrialCause),
}

/// Asks the node whether a write of objects locks the operator out.
pub(crate) async fn examine(
    env: &mut Environment,
    client: &Client,
    objects: Objects<'_>,
) -> Result<Examined, ClientError> {
    let (risk, forecast) = match objects {
        Objects::Transaction(changes) => (login_check::of_transaction(env, client, changes).await?, None),
        Objects::Batch(changes, known) => login_check::of_batch(env, client, changes, known).await?,
        Objects::Updates(changes) => (login_check::of_updates(env, client, changes).await?, None),
        Objects::Planned(changes) => (login_check::of_planned(env, client, changes.to_vec()).await, None),
        Objects::OnTrial(trial) => (login_check::of_trial(env, client, trial).await, None),
    };

    Ok(Examined { risk, session: Session::of(env, client), forecast })
}

/// Asks whether a command such as `deny` locks the operator out. `dry_run` gives the objects of the command, unless the caller has that
/// `preview` already.
pub(crate) async fn examine_command(
    env: &mut Environment,
    client: &Client,
    spec: &CommandSpec,
    preview: Option<&CommandStatus>,
    dry_run: impl AsyncFn(&CommandSpec) -> Result<CommandStatus, ClientError>,
) -> Result<Examined, ClientError> {
    let risk = login_check::of_command(env, client, spec, preview, dry_run).await?;

    Ok(Examined { risk, session: Session::of(env, client), forecast: None })
}

/// The kind of an `undo` with these objects. It takes effect at once only if a person waits, and if the node is sure that nobody
/// can be locked out.
pub(crate) async fn kind_of_undo(env: &Environment, client: &Client, changes: Vec<Change>) -> WriteKind {
    let is_harmless = Session::of(env, client).is_terminal && login_check::is_harmless(client, changes).await;

    if is_harmless { WriteKind::HarmlessUndo } else { WriteKind::Restore }
}

/// Returns the cause if the change is a trial whatever its risk. The caller can then postpone the examination until it has the objects of
/// that trial.
pub(crate) fn certain_trial(
    env: &Environment,
    client: &Client,
    kind: WriteKind,
    choice: Choice,
) -> Result<Option<TrialCause>, CommandError> {
    match write_mode(&Risk::None, kind, Session::of(env, client), choice) {
        WriteMode::Direct | WriteMode::Ask => Ok(None),
        WriteMode::Trial(cause) => Ok(Some(cause)),
        WriteMode::Refuse => Err(NARROWS_SSH.into()),
    }
}

/// The permit for a queued command. `None` unless it only changes blocks, which need no examination: the node refuses a block that
/// cuts off the operator.
pub(crate) fn for_blocks(spec: &CommandSpec) -> Option<Checked> {
    (spec.block.is_some() || spec.unblock.is_some()).then_some(Checked { is_dry_run: false })
}

impl Permit for Checked {
    fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }
}

impl Examined {
    /// Decides how the change is made, and asks the operator if that is needed. A refusal is an error.
    pub(crate) fn pass(
        &self,
        env: &mut Environment,
        kind: WriteKind,
        choice: Choice,
    ) -> Result<Passage, CommandError> {
        match write_mode(&self.risk, kind, self.session, choice) {
            WriteMode::Direct => Ok(Passage::Direct(Checked { is_dry_run: choice.is_dry_run })),
            WriteMode::Trial(cause) => Ok(Passage::Trial(cause)),
            WriteMode::Ask => {
                without_trial::ask(env, &without_trial::lock_out(&self.risk))?;
                Ok(Passage::Direct(Checked { is_dry_run: false }))
            }
            WriteMode::Refuse => Err(NARROWS_SSH.into()),
        }
    }

    /// The permit for a write in YAML without `--confirm`. `None` if it must become a trial.
    pub(crate) fn direct(&self, is_dry_run: bool) -> Option<Checked> {
        let mode = write_mode(
            &self.risk,
            WriteKind::Ordinary,
            self.session,
            Choice { is_dry_run, ..Choice::default() },
        );

        (mode == WriteMode::Direct).then_some(Checked { is_dry_run })
    }

    /// The permit to start a trial, which any risk allows.
    pub(crate) fn for_trial(&self) -> Checked {
        Checked { is_dry_run: false }
    }

    pub(crate) fn risk(&self) -> &Risk {
        &self.risk
    }

    /// Whether the change can lock out a person who reads the output.
    pub(crate) fn endangers_person(&self) -> bool {
        self.session.is_endangered_by(&self.risk)
    }
}

/// Describes a risk so that it completes "The change …", as in "can lock you out".
pub(crate) fn danger(risk: &Risk) -> String {
    match other_hosts(risk) {
        Some(hosts) => format!("can lock you out of {hosts}"),
        None if *risk == Risk::Unknown => "could not be checked for a lock-out".to_owned(),
        None => "can lock you out".to_owned(),
    }
}

/// The endangered hosts besides that of the session.
pub(crate) fn other_hosts(risk: &Risk) -> Option<String> {
    match risk {
        Risk::CutsOffOperator { other_hosts } if !other_hosts.is_empty() => {
            Some(first_names(other_hosts, NAMED_MAX))
        }
        _ => None,
    }
}
