//! An Impact with `trial` and `?observed=true`: the flows that have stopped working on any host during the open trial.
//!
//! Clients repeat this query while they wait, so it calculates nothing unless a host has a flow. With `decisive=true`, a decision
//! depends on the response. The query then needs a quorum, and only the hosts that the change concerns can be unknown. It also
//! includes the connected clients that could not connect again, for which each host evaluates all its open connections.

use appliance_agent::traffic::{TrafficReply, TrafficSubject};
use appliance_analysis::access::AccessChange;
use appliance_analysis::evaluator::Changes;
use appliance_analysis::traffic::{Adviser, Names, StoppedFlow, StoppedWorking};
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::impact::{ImpactRequest, ObservedImpact};
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::States;
use appliance_registry::open_trial;
use appliance_registry::options::Freshness;
use appliance_resources::expiry::Time;
use time::OffsetDateTime;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::enforcement::silent_hosts;
use crate::queries::{self, traffic};

/// Upper limit for the flows of each host, and for those in the response.
const FLOWS_MAX: usize = 20;

pub(super) async fn of_trial(api: &Api, call: &Call<'_>, name: &str, is_decisive: bool) -> Answer {
    if is_decisive {
        api.registry.wait_until_fresh(Freshness::Latest).await?;
    }
    let open = open_trial::read(api.registry.reader())?.filter(|open| open.value.name == name);
    let Some(open) = open else {
        return queries::created(ImpactRequest::KIND, &ObservedImpact { stopped_working: None });
    };

    let mut stopped = ask_hosts(api, open.revision.0, is_decisive).await?;
    stopped.keep_first(if traffic::authorise(api, call).is_ok() { FLOWS_MAX } else { 0 });

    let needs_concerned = is_decisive && !stopped.unknown.is_empty();
    if needs_concerned || !stopped.flows.is_empty() {
        stopped = describe(api, name, stopped, needs_concerned).await?;
    }
    queries::created(ImpactRequest::KIND, &ObservedImpact { stopped_working: Some(stopped) })
}

/// Asks the hosts for the flows that have stopped since the revision `created`, which began the trial. `connected` adds the connected
/// clients that could not connect again. Hosts that are known to be down are not asked.
async fn ask_hosts(api: &Api, created: u64, connected: bool) -> Result<StoppedWorking, ApiError> {
    let mut down = silent_hosts(api.cluster())?;
    down.remove(&api.cluster().node_name);
    let asked = &traffic::members(api)? - &down;

    let mut stopped = StoppedWorking { includes_connected: connected, ..StoppedWorking::default() };
    stopped.unknown.extend(down.into_iter().map(|host| (host, "does not answer".to_owned())));

    let subject = TrafficSubject::StoppedWorking { created, limit: FLOWS_MAX, connected };
    for (host, reply) in traffic::ask(api, asked, subject).await {
        if let TrafficReply::StoppedWorking(of_host) = reply {
            stopped.add(&host, of_host);
        } else {
            stopped.unknown.insert(host, traffic::problem(reply));
        }
    }
    Ok(stopped)
}

/// Gives the flows their names, and the commands that allow them under the trial.
async fn describe(
    api: &Api,
    trial: &str,
    mut stopped: StoppedWorking,
    only_concerned: bool,
) -> Result<StoppedWorking, ApiError> {
    let change = api.registry.expand(api.registry.trial_changes(trial)?)?;
    let stored = api.registry.policy().await?;
    let now = Time::from(OffsetDateTime::now_utc());

    let described = queries::calculate(move |may_continue| {
        let States { before, after } = change.states_with(&stored.policy, Changes::new());
        if only_concerned {
            let concerned = AccessChange::concerned_hosts(&before, &after, may_continue);
            stopped.unknown.retain(|host, _| concerned.contains(host));
        }

        let names = Names::new(&after);
        let adviser = Adviser::new(&after, may_continue);
        for StoppedFlow { flow, .. } in &mut stopped.flows {
            names.describe(flow, now);
            flow.description.advice = adviser.for_stopped_flow(flow, &before);
        }
        stopped
    });
    described.await
}
