//! Makes the *plan* of a change: a table for each group of hosts, whose rows say who gains or loses access to which ports. The inputs are
//! the policies before and after the change, and the responses of the hosts.
//!
//! [`answers`] asks the hosts, the evaluator finds the rows, [`losers`] adds the real clients to them, and [`advice`] the commands that
//! keep something open.

mod advice;
pub(crate) mod answers;
mod losers;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use appliance_analysis::access::{AccessChange, ChangeScope, Unknown};
use appliance_analysis::exposure::Inventory;
use appliance_analysis::traffic::Names;
use appliance_protocol::queries::impact::ImpactFlags;
use appliance_protocol::queries::plan::Plan;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::States;
use appliance_registry::local_rules;
use appliance_resources::host::state::{GapKind, HostState};

use self::answers::Answers;
use crate::api::Api;
use crate::call::Call;
use crate::queries::{self, traffic};

/// After this time, the plan says that rows are missing. The build of `make run` and of the tests is not optimised, so it gets more.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 25 } else { 10 });

pub(super) async fn make(
    api: &Api,
    call: &Call<'_>,
    states: States,
    mut answers: Answers,
    flags: ImpactFlags,
) -> Result<Plan, ApiError> {
    let shows_traffic = traffic::authorise(api, call).is_ok();

    let calculation = queries::calculate(move |is_wanted| {
        let deadline = Instant::now() + TIME_LIMIT;
        let may_continue = || is_wanted() && Instant::now() < deadline;

        let scope = take_scope(&mut answers);
        let rows = AccessChange::new(&states.before, &states.after, &scope, &may_continue);
        let mut plan = Plan { change: rows, ..Plan::default() };

        losers::add(&mut plan, &answers, &scope, &Names::new(&states.before), shows_traffic);
        add_unknown(&mut plan, &answers);
        if flags.advice {
            advice::add(&mut plan, &states, scope, &may_continue);
        }
        plan
    });
    calculation.await
}

/// The plan of a step in which the hosts have different pairs of policies, each with the hosts that it holds for. The call blocks.
pub(crate) fn of_pairs(
    pairs: &[(States, BTreeSet<String>)],
    mut answers: Answers,
    is_wanted: &dyn Fn() -> bool,
) -> Plan {
    let deadline = Instant::now() + TIME_LIMIT;
    let may_continue = || is_wanted() && Instant::now() < deadline;

    let mut plan = Plan::default();
    let mut scope = take_scope(&mut answers);
    for (states, hosts) in pairs {
        scope.hosts = Some(hosts.clone());
        plan.change
            .groups
            .extend(AccessChange::new(&states.before, &states.after, &scope, &may_continue).groups);
    }

    // Only an administrator gets such a plan, and may see all traffic.
    if let Some((states, _)) = pairs.first() {
        let shows_traffic = true;
        losers::add(&mut plan, &answers, &scope, &Names::new(&states.before), shows_traffic);
    }

    add_unknown(&mut plan, &answers);
    plan
}

/// Moves the inventories of the hosts into a scope for the evaluator, together with their local rules. The size limits are applied again,
/// because a restricted host can send anything.
fn take_scope(answers: &mut Answers) -> ChangeScope {
    let mut scope = ChangeScope::default();
    for (host, reply) in &mut answers.services {
        if let Some(inventory) = reply.inventory.take().map(Inventory::bounded) {
            scope.inventories.insert(host.clone(), inventory);
        }
        if !reply.local_rules.is_empty() {
            scope.local_rules.insert(host.clone(), local_rules::decode(&reply.local_rules));
        }
    }
    scope
}

/// Notes the hosts for which the plan may be incomplete, and why.
fn add_unknown(plan: &mut Plan, answers: &Answers) {
    for group in &plan.change.groups {
        let takes_access = group.rows.iter().any(|row| !row.lost.is_nobody());

        for host in &group.hosts {
            let reason = match answers.services.get(host) {
                None => Unknown::SilentHost,
                Some(reply) if reply.state.as_ref().is_some_and(enforces_other_rules) => Unknown::OtherRules,
                Some(_) if takes_access && answers.lack_traffic_of(host) => Unknown::Traffic,
                Some(_) => continue,
            };
            plan.unknown.entry(reason).or_default().insert(host.clone());
        }
    }
}

/// Whether a host in this state may enforce other rules than the stored policy.
fn enforces_other_rules(state: &HostState) -> bool {
    state.may_ignore_policy() || state.has_gap(GapKind::LostChanges)
}
