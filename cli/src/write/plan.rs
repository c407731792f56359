//! Asks the node what a change would do, and prints the answer. That is the *plan*, a table of the access that the change opens and closes.

use appliance_analysis::access::Way;
use appliance_analysis::policy_tests::CaseReport;
use appliance_host::sockets::listeners;
use appliance_protocol::queries::impact::{ImpactFlags, ImpactRequest, ImpactStatus, WantedPlan};
use appliance_protocol::queries::plan::{Plan, PlanStatus};
use appliance_protocol::request::Request;
use appliance_resources::{Message, TrialSpec};
use serde_json::{Value, json};

use super::change::{Change, impact_request};
use crate::client::Client;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::facts::consequences;
use crate::facts::plan::tables;
use crate::response::decode;
use crate::views::page::Page;
use crate::views::plan::PlanView;
use crate::views::screen::Screen;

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

    /// Fetches the plan. A failure only gives a warning. The caller must show the plan, because the console leaves out the warnings that
    /// repeat it.
    pub(crate) async fn for_view(&self, env: &mut Environment, client: &Client) -> Option<Planned> {
        match self.fetch(client).await {
            Ok(planned) => {
                env.console.omits_plan_warnings = planned.plan.has_all_rows();
                Some(planned)
            }
            Err(error) => {
                env.console.warn(unknown_effect(CommandError::from(error).message));
                None
            }
        }
    }

    pub(crate) async fn fetch(&self, client: &Client) -> Result<Planned, ClientError> {
        self.read(client, &self.ask(client, WantedPlan::Only).await?)
    }

    /// Prints the result for `--impact`. Its JSON also has the connections and the flows from which the plan knows the clients.
    pub(crate) async fn print_impact(
        &self,
        env: &mut Environment,
        client: &Client,
    ) -> Result<(), CommandError> {
        let parts = if env.console.is_json() { WantedPlan::Also } else { WantedPlan::Only };
        let status = self.ask(client, parts).await.inspect_err(|_| env.console.print_omitted_warnings())?;
        let planned = self.read(client, &status)?;

        if !planned.plan.has_all_rows() {
            env.console.print_omitted_warnings();
        }
        planned.show(env, PlanView::default());

        if env.console.is_json() {
            for advice in planned.plan.advice.values().flatten() {
                client.outcome().note_preview(&advice.to_string());
            }
            let impact = ImpactStatus { plan: planned.plan.clone(), ..decode(&status)? };
            env.console.note_json(|| json!({"impact": impact}));
        }

        if self.is_strict && !planned.plan.is_complete() {
            return Err("the impact is not completely known".into());
        }
        Ok(())
    }

    /// Sends the query. The response stays JSON, because its type depends on `plan`.
    async fn ask(&self, client: &Client, plan: WantedPlan) -> Result<Value, ClientError> {
        let _activity = client.progress().begin("asking the hosts whom the change affects");
        let flags = ImpactFlags { plan, advice: self.wants_advice, ..ImpactFlags::default() };

        client.query(&ImpactRequest { flags, ..self.impact.clone() }.with_json_response()).await
    }

    fn read(&self, client: &Client, status: &Value) -> Result<Planned, ClientError> {
        let PlanStatus { mut plan, tests } = decode(status)?;

        add_programs(client, &mut plan);
        Ok(Planned { plan, broken_tests: tests, is_wide: self.is_wide })
    }
}

impl Planned {
    pub(crate) fn of(plan: Plan) -> Planned {
        Planned { plan, broken_tests: Vec::new(), is_wide: false }
    }

    pub(crate) fn show(&self, env: &mut Environment, view: PlanView<'_>) {
        env.console.note_json(|| json!({"plan": self.data()}));
        env.console.show(self.render(env.console.screen(), view));
    }

    /// The same with an empty line before the result or the question that follows.
    pub(crate) fn show_as_paragraph(&self, env: &mut Environment, view: PlanView<'_>) {
        self.show(env, view);
        env.console.out("\n");
    }

    /// Prints the tables, if there are any. With `--json`, their first rows are warnings too, because a program such as Ansible shows only
    /// those.
    pub(crate) fn show_with_warnings(&self, env: &mut Environment) {
        if env.console.is_json() {
            env.console.warn_of(&consequences::warnings(&self.plan));
        }

        match env.console.has_data {
            _ if self.plan.is_empty() => {}
            true => env.console.show_aside(|screen| self.render(screen, PlanView::default())),
            false => self.show_as_paragraph(env, PlanView::default()),
        }
    }

    pub(crate) fn render(&self, screen: Screen, view: PlanView<'_>) -> Page {
        PlanView { is_wide: self.is_wide, broken_tests: &self.broken_tests, ..view }
            .render(screen, &self.plan)
    }

    /// The plan for `--json`.
    fn data(&self) -> Value {
        json!({
            "tables": tables(&self.plan, Screen::PLAIN.detail(self.is_wide)),
            "advice": Vec::from_iter(self.plan.advice.values().flatten().map(Message::to_string)),
            "brokenTests": self.broken_tests,
            "isComplete": self.plan.is_complete(),
        })
    }
}

/// The warning in place of a plan that has failed.
pub(crate) fn unknown_effect(why: Message) -> Message {
    Message::from("it is not known what this change opens or closes: ").then(why)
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
