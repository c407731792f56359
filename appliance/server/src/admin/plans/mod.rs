//! `POST /cluster/plans`: what a command for the cluster would open and close, and whether it locks the operator out.
//!
//! Each command is expressed as changes of objects, so that it gets the same plan and the same check as a write. [`members`] does that
//! for the commands that take hosts away, and [`resume`] for the hosts that keep their last rules. After a [`join`], this host has
//! another store, which [`crate::new_store`] compares with the present one.
//!
//! A command that will be refused gets an empty plan, because the command itself has the better error.

mod join;
mod members;
mod resume;

use std::collections::BTreeSet;

use appliance_analysis::access::{AccessChange, Unknown};
use appliance_analysis::evaluator::Changes;
use appliance_protocol::admin_plan::{AdminChange, AdminPlan};
use appliance_protocol::queries::login_check::LoginCheck;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::ExpandedChange;
use appliance_resources::Status;
use bytes::Bytes;
use http::StatusCode;

use super::decode;
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::login_check::{check_logins, or_unknown};
use crate::queries::plan::answers::AskedHosts;
use crate::queries::{self, plan, traffic};
use crate::request::cluster_route::{self, ClusterTarget};
use crate::response;

/// What a command does to the policies of the hosts.
#[derive(Default)]
struct Step {
    /// What it changes in the store, for the hosts that follow the store before and after it.
    shared: ExpandedChange,
    /// The changes of the hosts that begin or end with other rules than those of the store.
    separate: Vec<ExpandedChange>,
}

pub(crate) async fn post(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let change: AdminChange = decode(body)?;

    // Root on a restricted host may only let it join another cluster.
    if !matches!(change, AdminChange::Join(_)) && !cluster_route::allows(call.caller, &ClusterTarget::Resume)
    {
        return Err(Status::forbidden_path("this plan needs the role admin".to_owned()).into());
    }

    let plan = match change {
        AdminChange::Join(request) => Box::pin(join::plan(api, call, request)).await?,
        AdminChange::Resume => Box::pin(resume::plan(api, call)).await?,
        AdminChange::Leave { open } => members::leave(api, open).await?.plan(api, call).await?,
        AdminChange::Remove { hosts, purge } => {
            members::remove(api, &hosts, purge).await?.plan(api, call).await?
        }
        AdminChange::RemoveStolen { host } => {
            members::remove_stolen(api, &host).await?.plan(api, call).await?
        }
        AdminChange::Replace { host, fingerprint } => {
            members::replace(api, &host, &fingerprint).await?.plan(api, call).await?
        }
        AdminChange::Restrict { host } => members::restrict(api, &host).await?.plan(api, call).await?,
        AdminChange::Unrestrict { host } => members::unrestrict(api, &host).await?.plan(api, call).await?,
        AdminChange::Recover => members::recover(api).await?.plan(api, call).await?,
    };
    Ok(response::json(StatusCode::OK, &plan))
}

impl Step {
    /// Calculates what the step opens and closes on each host, and whether the user can still log in.
    async fn plan(self, api: &Api, call: &Call<'_>) -> Result<AdminPlan, ApiError> {
        let stored = api.registry.policy().await?;
        let revision = stored.revision.0;
        let members = traffic::members(api)?;

        let with_own_rules =
            BTreeSet::from_iter(self.separate.iter().flat_map(|change| &change.hosts).flatten().cloned());
        let mut changes = Vec::from_iter([self.shared.clone()].into_iter().chain(self.separate));
        changes.retain(|change| !change.changes.is_empty());

        let mut logins = LoginCheck::safe();
        for change in &changes {
            logins.add(or_unknown(check_logins(api, call, change.clone())).await);
        }

        // For each change: the policies before and after it, and the members that it concerns.
        let pairs = queries::calculate(move |may_continue| {
            let pair = |change: &ExpandedChange| {
                let states = change.states_with(&stored.policy, Changes::new());
                let mut hosts =
                    &AccessChange::concerned_hosts(&states.before, &states.after, may_continue) & &members;
                hosts.retain(|host| change.applies_to(host));
                (states, hosts)
            };
            Vec::from_iter(changes.iter().map(pair))
        });
        let pairs = pairs.await?;

        let concerned = BTreeSet::from_iter(pairs.iter().flat_map(|(_, hosts)| hosts).cloned());
        let asked = AskedHosts { for_traffic: concerned.clone(), for_plan: concerned };
        let answers = Box::pin(asked.ask(api, call, &self.shared, revision)).await?;
        let mut plan =
            queries::calculate(move |may_continue| plan::of_pairs(&pairs, answers, may_continue)).await?;

        // The plan has used the rules that these hosts really enforce, so it need not warn that they differ from the store.
        if let Some(hosts) = plan.unknown.get_mut(&Unknown::OtherRules) {
            hosts.retain(|host| !with_own_rules.contains(host));
        }
        Ok(AdminPlan { plan, logins, warnings: Vec::new(), is_complete: true })
    }
}

/// All members except these.
fn members_except(api: &Api, hosts: &BTreeSet<String>) -> Result<Option<BTreeSet<String>>, ApiError> {
    Ok(Some(&traffic::members(api)? - hosts))
}
