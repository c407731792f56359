//! `POST /apis/appliance/v1/impacts`: what a change would do. `POST /apis/appliance/v1/severs`: ends denied connections.
//!
//! An impact has four sources, because none is complete alone: the rules, the open connections and the recent flows of all nodes, and
//! the tests. All of them judge one [`ExpandedChange`], and [`plan`] joins the first three into one table.

use std::collections::BTreeSet;

use appliance_agent::connections::messages::Purpose;
use appliance_agent::traffic::PendingChange;
use appliance_analysis::access::AccessChange;
use appliance_analysis::evaluator::Changes;
use appliance_analysis::policy_tests::{CaseReport, Check};
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::impact::{
    ImpactFlags, ImpactRequest, ImpactStatus, JoinImpact, SeverRequest, SeverStatus, TrialImpact, WantedPlan,
};
use appliance_protocol::queries::plan::PlanStatus;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::{ExpandedChange, States};
use appliance_registry::options::Freshness;
use appliance_registry::policy_cache::changes;
use appliance_resources::Status;
use bytes::Bytes;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::plan::answers::AskedHosts;
use crate::queries::{self, connections, effects, login_check, plan, ssh_access, stopped_working, traffic};

/// This `ctl` cannot read a response without lists of verdicts, and empty lists would tell it that nothing changes.
const CTL_WITH_VERDICT_LISTS: &str = "0.7.0";

/// A change with the states that all parts of the response compare.
struct PreparedChange {
    change: ExpandedChange,
    /// The policies before and after the change. They lack the local rules, which each host adds for itself.
    states: States,
    revision: u64,
    /// The members at which a row can differ.
    concerned: BTreeSet<String>,
}

pub(crate) async fn impact(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let ImpactRequest { objects, delete, ssh_only, trial, joined, flags } =
        queries::read_request(call, body)?;

    // A request is about a trial, about a host that has joined, or else about the objects that it contains.
    if let Some(name) = trial {
        if flags.observed {
            return Box::pin(stopped_working::of_trial(api, call, &name, flags.decisive)).await;
        }
        return Box::pin(of_trial(api, call, name)).await;
    }
    if let Some(host) = joined {
        let warnings = Box::pin(effects::of_join(&api.registry, &host)).await?;
        return queries::created(ImpactRequest::KIND, &JoinImpact { warnings });
    }

    let changes = changes::of_request(&objects, &delete)?;
    if ssh_only {
        return Box::pin(login_check::before_write(api, call, changes, flags)).await;
    }

    api.registry.wait_until_fresh(Freshness::Latest).await?;
    let change = api.registry.expand(changes)?;
    api.registry.check_preview(&change.changes).await?;
    if flags.plan == WantedPlan::Only {
        Box::pin(only_plan(api, call, change, flags)).await
    } else if call.ctl_version() == Some(CTL_WITH_VERDICT_LISTS) {
        Err(Status::bad_request("this preview needs a newer `appliance` command; upgrade it").into())
    } else {
        Box::pin(all_parts(api, call, change, flags)).await
    }
}

/// Responds with the recorded flows that a trial would stop.
async fn of_trial(api: &Api, call: &Call<'_>, name: String) -> Answer {
    // An unknown trial is not an error here, because the hosts report that problem.
    let changes = api.registry.trial_changes(&name).unwrap_or_default();
    let revision = api.registry.reader().revision().0;
    let mut flows =
        traffic::stopped(api, traffic::members(api)?, PendingChange::Trial(name), revision).await?;

    if !flows.traffic.flows.is_empty() {
        let stored = api.registry.policy().await?;
        let after = queries::calculate(move |_| stored.policy.with_changes(changes)).await?;
        flows = traffic::for_response(api, call, flows, after.into()).await?;
    }
    queries::created(ImpactRequest::KIND, &TrialImpact { flows })
}

/// Responds with only the plan and the broken tests. It asks only the hosts that the change concerns.
async fn only_plan(api: &Api, call: &Call<'_>, change: ExpandedChange, flags: ImpactFlags) -> Answer {
    let PreparedChange { change, states, revision, concerned } = PreparedChange::new(api, change).await?;

    let asked = AskedHosts { for_traffic: concerned.clone(), for_plan: concerned };
    let (answers, tests) =
        tokio::try_join!(asked.ask(api, call, &change, revision), broken_tests(states.clone()))?;

    let plan = plan::make(api, call, states, answers, flags).await?;
    queries::created(ImpactRequest::KIND, &PlanStatus { plan, tests })
}

/// Responds with all parts of an impact. It asks all hosts, because the response also lists the connections that are denied without the
/// change.
async fn all_parts(api: &Api, call: &Call<'_>, change: ExpandedChange, flags: ImpactFlags) -> Answer {
    let PreparedChange { change, states, revision, concerned } = PreparedChange::new(api, change).await?;

    let States { before, after } = states.clone();
    let calculation = async {
        let tests = broken_tests(states.clone()).await?;
        let ssh_risks =
            queries::calculate(move |may_continue| ssh_access::risks(&before, &after, may_continue));
        Ok((tests, ssh_risks.await?))
    };
    let asked = AskedHosts { for_traffic: traffic::members(api)?, for_plan: concerned };
    let (answers, (tests, mut needs_trial)) =
        tokio::try_join!(asked.ask(api, call, &change, revision), calculation)?;

    needs_trial.extend(ssh_access::required_trial(api, call, &change.changes)?);
    let mut connections = connections::summary(&answers.connections);
    if !queries::may_change_policy(call) {
        connections.nodes.iter_mut().for_each(|node| node.examples.clear());
    }

    let status = ImpactStatus {
        revision,
        connections,
        flows: traffic::for_response(api, call, answers.flows.clone(), states.after.clone()).await?,
        tests,
        needs_trial,
        plan: plan::make(api, call, states, answers, flags).await?,
    };
    queries::created(ImpactRequest::KIND, &status)
}

impl PreparedChange {
    async fn new(api: &Api, change: ExpandedChange) -> Result<PreparedChange, ApiError> {
        let stored = api.registry.policy().await?;

        // Refuse the deletion of an object that does not exist.
        for (key, object) in &change.changes {
            let exists = stored.records.contains_key(key) || change.ended_bans.contains_key(key);
            if object.is_none() && !exists {
                return Err(Status::not_found(key.kind, &key.name).into());
            }
        }

        let members = traffic::members(api)?;
        let calculation = queries::calculate(move |may_continue| {
            let states = change.states_with(&stored.policy, Changes::new());
            let hosts = AccessChange::concerned_hosts(&states.before, &states.after, may_continue);
            let concerned = hosts.intersection(&members).cloned().collect();
            PreparedChange { change, states, revision: stored.revision.0, concerned }
        });
        calculation.await
    }
}

async fn broken_tests(states: States) -> Result<Vec<CaseReport>, ApiError> {
    let calculation = queries::calculate(move |may_continue| {
        Check::new(&states.before, &states.after, may_continue).map(|tests| tests.broken(may_continue))
    });
    Ok(calculation.await?.map_err(Status::bad_request)?.ok_or_else(cancelled)?)
}

fn cancelled() -> Status {
    Status::internal("the calculation was cancelled")
}

pub(crate) async fn sever(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let _: SeverRequest = queries::read_request(call, body)?;
    let purpose = match call.write_options("CreateOptions")?.dry_run {
        true => Purpose::Preview { objects: Vec::new(), delete: Vec::new() },
        false => Purpose::Sever,
    };
    api.registry.wait_until_fresh(Freshness::Latest).await?;
    let revision = api.registry.reader().revision().0;
    let answers = connections::ask(api, call, traffic::members(api)?, revision, purpose).await?;
    let connections = connections::summary(&answers);
    queries::created(SeverRequest::KIND, &SeverStatus { revision, connections })
}
