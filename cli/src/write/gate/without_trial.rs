//! The gate for changes that cannot be a trial, such as a join or the removal of a member. A command examines its change with one of the
//! `Untried::of_…` functions, and gets its permit from `Untried::pass`.
//!
//! The plan is shown first. A person is asked if the change can lock them out or takes access away, but a script is not stopped.

use std::time::Duration;

use appliance_protocol::admin_plan::{AdminChange, AdminPlan};
use appliance_protocol::queries::login_check::{LoginCheck, Risk};
use appliance_protocol::queries::plan::Plan;
use appliance_resources::Message;
use appliance_resources::command::{CommandWarning, WarningReason};

use super::{Checked, Session, danger, login_check};
use crate::client::Client;
use crate::environment::Environment;
use crate::environment::offline::StoppedChange;
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::write::change::Change;
use crate::write::plan::{self, PlanRequest, Planned};

/// Time limit for the plan. It is longer than the node needs to ask the hosts and another cluster, and to calculate.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 90 } else { 45 });

const TAKES_ACCESS: &str = "This change takes access away from other machines.";

/// A change that cannot be a trial, after its plan and its warnings were printed.
pub(crate) struct Untried {
    risk: Risk,
    takes_access: bool,
    session: Session,
    /// Whether the plan has covered all hosts whose rules change.
    pub(crate) is_complete: bool,
}

/// When the operator is asked.
pub(crate) enum Consent {
    /// The command line has `--yes`.
    Given,
    /// Only a person is asked, and only if there is a danger.
    IfDangerous,
    /// The command always asks this question, so a script needs `--yes`.
    Always(Message),
}

impl Consent {
    pub(crate) fn if_dangerous(yes: bool) -> Consent {
        if yes { Consent::Given } else { Consent::IfDangerous }
    }

    pub(crate) fn always(yes: bool, question: impl Into<Message>) -> Consent {
        if yes { Consent::Given } else { Consent::Always(question.into()) }
    }
}

impl Untried {
    /// Examines a command for the cluster.
    pub(crate) async fn of_cluster(env: &mut Environment, client: &Client, change: AdminChange) -> Untried {
        let session = Session::of(env, client);

        let activity = client.progress().begin("asking the hosts whom the change affects");
        let response = login_check::within(TIME_LIMIT, client.query(&change)).await;
        drop(activity);

        let mut answer = match response {
            Ok(answer) => answer,
            // The command needs the same role, so it will be refused too.
            Err(ClientError::Api(api)) if api.code == 403 => AdminPlan::nothing(),
            Err(error) => unknown(why_unknown(error), client.knows_ssh()),
        };
        plan::add_programs(client, &mut answer.plan);
        Untried::shown(env, session, answer)
    }

    /// Examines a change of this host while its node is stopped.
    pub(crate) async fn of_stopped_node(env: &mut Environment, change: StoppedChange) -> Untried {
        let logins = env.logins();
        let has_ssh_sessions = !logins.sessions.is_empty();
        let session = Session::without_node(env, has_ssh_sessions);
        let knows_ssh = has_ssh_sessions || !logins.ssh_ports.is_empty();

        let calculate = env.offline.plan;
        let result = tokio::task::spawn_blocking(move || calculate(change, logins)).await;
        let result = result.unwrap_or_else(|error| Err(error.to_string()));

        let plan = result.unwrap_or_else(|why| unknown(why.into(), knows_ssh));
        Untried::shown(env, session, plan)
    }

    /// Examines a transaction with objects that a trial cannot contain.
    pub(crate) async fn of_objects(
        env: &mut Environment,
        client: &Client,
        changes: &[Change],
    ) -> Result<Untried, ClientError> {
        let risk = login_check::of_transaction(env, client, changes).await?;
        let session = Session::of(env, client);
        let untried = Untried { risk, takes_access: false, session, is_complete: true };

        // These are commands of calicoctl, so only a person who must decide sees the plan. The check has printed its warnings.
        if !session.is_terminal || !changes.iter().any(Change::is_about_packets) {
            return Ok(untried);
        }

        match PlanRequest::of(changes.to_vec()).fetch(client).await {
            Ok(planned) => {
                let takes_access = can_take_access(&planned.plan);
                planned.show_with_warnings(env);
                Ok(Untried { takes_access, ..untried })
            }
            // An invalid object has no plan, and the write reports it.
            Err(ClientError::Api(api)) if api.code == 422 => Ok(untried),
            Err(error) => {
                env.console.warn(plan::unknown_effect(why_unknown(error)));
                Ok(Untried { is_complete: false, ..untried })
            }
        }
    }

    /// Prints the plan and the warnings of an answer, and keeps what `pass` needs.
    fn shown(env: &mut Environment, session: Session, answer: AdminPlan) -> Untried {
        let AdminPlan { plan, logins, warnings, is_complete } = answer;
        let takes_access = can_take_access(&plan);

        Planned::of(plan).show_with_warnings(env);
        env.console.warn_of(&warnings);
        let risk = login_check::print(env, logins);
        Untried { risk, takes_access, session, is_complete }
    }

    /// Asks the operator if that is needed. The default is no.
    pub(crate) fn pass(&self, env: &mut Environment, consent: Consent) -> Result<Checked, CommandError> {
        match (consent, self.danger()) {
            (Consent::Given, _) | (Consent::IfDangerous, None) => {}
            (Consent::IfDangerous, Some(danger)) => ask(env, &danger)?,
            (Consent::Always(question), None) => env.confirm(question)?,
            (Consent::Always(question), Some(danger)) => env.confirm(question.then(format!("\n{danger}")))?,
        }
        Ok(Checked { is_dry_run: false })
    }

    /// The sentence that a person must read before the change.
    fn danger(&self) -> Option<String> {
        if !self.session.is_terminal {
            None
        } else if self.session.is_endangered_by(&self.risk) {
            Some(lock_out(&self.risk))
        } else if self.takes_access {
            Some(TAKES_ACCESS.to_owned())
        } else {
            (!self.is_complete).then(|| "It is not known what this change closes.".to_owned())
        }
    }
}

/// Asks a person for consent if the plan takes access away. This is for `unprotect`, which can be tried, but whose name does not suggest
/// that anybody loses access.
pub(crate) fn ask_if_access_is_lost(
    env: &mut Environment,
    client: &Client,
    plan: &Plan,
) -> Result<(), CommandError> {
    if can_take_access(plan) && Session::of(env, client).is_terminal {
        ask(env, TAKES_ACCESS)?;
    }
    Ok(())
}

/// Whether the plan takes access away, or is truncated so that an omitted row could.
fn can_take_access(plan: &Plan) -> bool {
    plan.takes_access() || !plan.has_all_rows()
}

pub(super) fn lock_out(risk: &Risk) -> String {
    format!("This change {}, and no trial can take it back.", danger(risk))
}

pub(super) fn ask(env: &mut Environment, danger: &str) -> Result<(), CommandError> {
    if env.agrees(&format!("{danger}\nContinue?"))? { Ok(()) } else { Err("nothing was changed".into()) }
}

fn why_unknown(error: ClientError) -> Message {
    match error {
        ClientError::Api(api) => api.message,
        error => login_check::why_failed(error),
    }
}

/// The substitute for a plan that has failed. It reports an unknown lock-out risk only with `knows_ssh`, because the node has no login to
/// check otherwise.
fn unknown(why: Message, knows_ssh: bool) -> AdminPlan {
    if knows_ssh {
        return AdminPlan { logins: LoginCheck::unknown(why), ..AdminPlan::default() };
    }

    let warning = CommandWarning::new(WarningReason::NotChecked, plan::unknown_effect(why));
    AdminPlan { warnings: vec![warning], ..AdminPlan::default() }
}
