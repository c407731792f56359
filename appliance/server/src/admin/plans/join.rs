//! The plan of `join` on a running node: what opens and closes on this host when it takes over the policy of another cluster.

use appliance_agent::enforce::history_guard;
use appliance_agent::enforce::last_rules::LastRules;
use appliance_agent::enforce::policy_copy::PolicyCopy;
use appliance_protocol::admin_plan::AdminPlan;
use appliance_protocol::members::Switch;
use appliance_registry::error::{ApiError, unavailable};
use appliance_registry::handover;
use appliance_registry::parallel::off_runtime;
use appliance_registry::policy_cache::prepared;
use appliance_resources::EnforcementState;

use crate::admin::switch;
use crate::api::Api;
use crate::call::Call;
use crate::new_store::{NewStore, OwnHost};
use crate::queries::{self, login_check};

pub(super) async fn plan(api: &Api, call: &Call<'_>, request: Switch) -> Result<AdminPlan, ApiError> {
    switch::check_is_root(call)?;

    let next = match switch::own_token(api, &request.token).await? {
        Some(_) => of_unfinished_join(api, &request)?,
        None => of_other_cluster(api, request).await?,
    };
    let Some(next) = next else { return Ok(AdminPlan::nothing()) };

    let host = OwnHost {
        last: last_rules(api).await?,
        enforces: api.options.report.borrow().state != EnforcementState::Disabled,
        local_rules: api.registry.local_rules().changes(),
        access: login_check::access_of(call),
        tun_ports: call.tun_ports(),
        dns: api.options.dns.clone(),
        now: prepared::now(api.registry.reader()),
    };
    queries::calculate(move |may_continue| next.plan(host, may_continue))
        .await?
        .map_err(|why| unavailable(why).into())
}

/// Asks the other cluster for the store that this host would have after the join. Returns `None` if the join will be refused.
async fn of_other_cluster(api: &Api, mut request: Switch) -> Result<Option<NewStore>, ApiError> {
    let Ok(name) = switch::choose_name(api, &mut request) else { return Ok(None) };
    let Ok(own) = off_runtime(|| switch::own_objects(api, &request, &name)) else { return Ok(None) };
    let preview = api.options.join.preview(&api.cluster().data_dir, &request).await.map_err(unavailable)?;
    let Some(planned) = preview else { return Ok(None) };

    let mut next = NewStore::of_join(planned).map_err(unavailable)?;
    // The host follows the cluster at once if the user gives up its rules, or if it brings them along without opening anything.
    let keeps_rules_safely = request.keep_rules && !own.objects.is_empty() && !own.can_open;
    next.has_consent = request.discard || keeps_rules_safely;
    if request.keep_rules {
        next.brought_along = own.objects;
    }
    Ok(Some(next))
}

/// The store for a host that has joined already, but still keeps its earlier rules. A repeated join with `--discard` or `--keep-rules` lets
/// it enforce the cluster's policy. Returns `None` if the request changes nothing.
fn of_unfinished_join(api: &Api, request: &Switch) -> Result<Option<NewStore>, ApiError> {
    let cluster = api.cluster();
    let decides_about_rules = request.discard || request.keep_rules;
    if !decides_about_rules || history_guard::has_followed(&cluster.data_dir, cluster.member) {
        return Ok(None);
    }

    let registry = &api.registry;
    let policy =
        off_runtime(|| PolicyCopy::of_cluster(&cluster.node_name, registry.reader(), registry.bans()))?;
    let mut next = NewStore { has_consent: request.discard, ..NewStore::of(policy) };
    if request.keep_rules {
        next.brought_along = off_runtime(|| handover::pending_objects(&cluster.data_dir, registry))?;
    }
    Ok(Some(next))
}

/// The rules that this host enforces before the join: those of its store, or the saved ones if it does not follow the store.
async fn last_rules(api: &Api) -> Result<Option<LastRules>, ApiError> {
    let cluster = api.cluster();
    let is_waiting = api.options.report.borrow().state == EnforcementState::WaitingForSync;
    if cluster.removed || api.keeps_last_rules() || is_waiting {
        return Ok(LastRules::read(&api.options.guard_files).await);
    }

    let registry = &api.registry;
    let policy =
        off_runtime(|| PolicyCopy::of_store(&cluster.node_name, registry.reader(), registry.bans()))?;
    Ok(Some(LastRules { policy, ..LastRules::default() }))
}
