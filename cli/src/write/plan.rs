//! Asks the node what a change would do, and prints the answer. A terminal gets the *plan*, a table of the access that the change opens and
//! closes. A pipe gets a text only with `--impact`, in the stable form of earlier releases.
//!
//! Without `--impact`, this file sends no query for a script.

use appliance_analysis::access::Way;
use appliance_analysis::policy_tests::CaseReport;
use appliance_host::sockets::listeners;
use appliance_protocol::queries::impact::{ImpactFlags, ImpactRequest, ImpactStatus, WantedPlan};
use appliance_protocol::queries::plan::{Plan, PlanStatus};
use appliance_protocol::request::Request;
use appliance_resources::{Kind, Message, TrialSpec};
use serde_json::Value;

use super::change::{Change, impact_request};
use crate::client::Client;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::output;
use crate::response::decode;
use crate::views::plan::PlanView;

/// The question about one change.
pub(crate) struct PlanRequest {
    /// The change, without flags.
    impact: ImpactRequest,
    /// Whether to ask for advice on keeping ports open. That helps only if the command does not name what it closes, as with `protect`.
    pub(crate) wants_advice: bool,
    pub(crate) is_wide: bool,
    /// Whether an impact that is not completely known is an error.
    pub(crate) is_strict: bool,
}

/// A plan that is about to be shown.
pub(crate) struct Planned {
    pub(crate) plan: Plan,
    broken_tests: Vec<CaseReport>,
    is_wide: bool,
}

impl PlanRequest {
    pub(crate) fn of(changes: Vec<Change>) -> PlanRequest {
        PlanRequest { impact: impact_request(changes), wants_advice: false, is_wide: false, is_strict: false }
    }

    pub(crate) fn of_trial(trial: &TrialSpec) -> PlanRequest {
        PlanRequest { impact: ImpactRequest::of_confirmation(trial), ..PlanRequest::of(Vec::new()) }
    }

    pub(crate) fn of_join(host: &str) -> PlanRequest {
        let impact = ImpactRequest { joined: Some(host.to_owned()), ..ImpactRequest::default() };

        PlanRequest { impact, wants_advice: true, is_wide: false, is_strict: false }
    }

    /// Fetches the plan for a terminal. Returns `None` in a pipe, from an older node, and after a failure, which only gives a warning. The
    /// caller must show the plan, because the console leaves out the warnings that repeat it.
    pub(crate) async fn for_terminal(&self, env: &mut Environment, client: &Client) -> Option<Planned> {
        env.console.screen()?;

        let planned = self.fetch(client).await.unwrap_or_else(|error| {
            env.console.warn(unknown_effect(CommandError::from(error).message));
            None
        })?;

        env.console.omits_plan_warnings = planned.plan.has_all_rows();
        Some(planned)
    }

    /// Fetches the plan. `None` for an older node.
    pub(crate) async fn fetch(&self, client: &Client) -> Result<Option<Planned>, ClientError> {
        self.read(client, &self.ask(client, WantedPlan::Only).await?)
    }

    /// Prints the result for `--impact`: the plan on a terminal, and the text for scripts otherwise.
    pub(crate) async fn print_impact(
        &self,
        env: &mut Environment,
        client: &Client,
    ) -> Result<(), CommandError> {
        let has_screen = env.console.screen().is_some();
        // A terminal needs the plan, and a pipe the impact. A strict check on a terminal and collected output in a pipe need both.
        let parts = if has_screen && !self.is_strict {
            WantedPlan::Only
        } else if has_screen || env.console.collects_output() {
            WantedPlan::Also
        } else {
            WantedPlan::None
        };

        let status = self.ask(client, parts).await.inspect_err(|_| env.console.print_omitted_warnings())?;
        let planned = if has_screen { self.read(client, &status)? } else { None };
        let shows_whole_plan = planned.as_ref().is_some_and(|planned| planned.plan.has_all_rows());
        if !shows_whole_plan {
            env.console.print_omitted_warnings();
        }
        match planned {
            Some(planned) => planned.show(env, PlanView::default()),
            None => print_released(env, client, decode(&status)?),
        }

        // The verdicts of endpoints do not show a connection that only gets another translation.
        if parts == WantedPlan::None
            && self.changes_nat()
            && let Some(planned) = self.fetch(client).await?
        {
            env.console.out(&output::impact::of_nat(planned.plan));
        }

        if self.is_strict && !decode::<ImpactStatus>(&status)?.is_complete() {
            return Err("the impact is not completely known".into());
        }
        Ok(())
    }

    fn changes_nat(&self) -> bool {
        let nat = Kind::NatPolicy.name();

        self.impact.objects.iter().any(|object| object["kind"] == nat)
            || self.impact.delete.iter().any(|deleted| deleted.kind == nat)
    }

    /// Sends the query. The response stays JSON, because its type depends on the version of the node.
    async fn ask(&self, client: &Client, plan: WantedPlan) -> Result<Value, ClientError> {
        let _activity = client.progress().begin("asking the hosts whom the change affects");
        let flags = ImpactFlags {
            plan,
            advice: self.wants_advice && plan != WantedPlan::None,
            ..ImpactFlags::default()
        };

        client.query(&ImpactRequest { flags, ..self.impact.clone() }.with_json_response()).await
    }

    /// Extracts the plan from a response. `None` for an older node, which ignores the parameter and sends its usual status.
    fn read(&self, client: &Client, status: &Value) -> Result<Option<Planned>, ClientError> {
        if status.get("plan").is_none() {
            return Ok(None);
        }

        let PlanStatus { mut plan, tests } = decode(status)?;
        add_programs(client, &mut plan);
        Ok(Some(Planned { plan, broken_tests: tests, is_wide: self.is_wide }))
    }
}

impl Planned {
    pub(crate) fn of(plan: Plan) -> Planned {
        Planned { plan, broken_tests: Vec::new(), is_wide: false }
    }

    pub(crate) fn show(&self, env: &mut Environment, view: PlanView<'_>) {
        let Some(screen) = env.console.screen() else { return };

        let view = PlanView { is_wide: self.is_wide, broken_tests: &self.broken_tests, ..view };
        env.console.show(view.render(screen, &self.plan));
    }

    /// The same with an empty line before the result or the question that follows.
    pub(crate) fn show_as_paragraph(&self, env: &mut Environment, view: PlanView<'_>) {
        self.show(env, view);
        env.console.out("\n");
    }
}

/// The warning in place of a plan that has failed.
pub(crate) fn unknown_effect(why: Message) -> Message {
    Message::from("it is not known what this change opens or closes: ").then(why)
}

/// Prints the text for scripts, and notes the impact for `--json`.
fn print_released(env: &mut Environment, client: &Client, mut impact: ImpactStatus) {
    env.console.out(&output::impact::render(&impact));

    if let Some(plan) = &mut impact.plan {
        add_programs(client, plan);
        for advice in plan.advice.values().flatten() {
            client.outcome().note_preview(&advice.for_people());
        }
    }
    client.outcome().record().impact = Some(impact);
}

/// Fills in the program names that the node could not find on this host. `ctl` may have the right to inspect more processes than the node.
pub(super) fn add_programs(client: &Client, plan: &mut Plan) {
    // The sockets of this machine describe only a group that consists of the local node's host.
    let own = [client.node().unwrap_or_default()];
    let mut groups = plan.change.groups.iter_mut();
    let Some(group) = groups.find(|group| client.is_local() && group.hosts == own) else { return };

    let mut unnamed = Vec::from_iter(group.rows.iter_mut().map(|row| &mut row.target));
    unnamed.extend(group.unchanged.iter_mut().map(|row| &mut row.target));
    unnamed.retain(|target| target.way == Way::Incoming && target.program.as_deref() == Some(""));
    if unnamed.is_empty() {
        return;
    }

    let sockets = listeners::list().unwrap_or_default();
    for target in unnamed {
        let ports = &target.ports;
        if let Some(socket) =
            sockets.iter().find(|socket| ports.contains(socket.protocol, socket.local.port()))
        {
            target.program = Some(socket.process.clone());
        }
    }
}
