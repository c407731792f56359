//! `allow` and `deny`.

use appliance_resources::protection::COMMAND;
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{
    Action, AnyResource, Kind, ObjectMeta, PolicyType, ResourceKey, Selector, Tier, TierAction, TierSpec,
};

use super::list::{self, Purpose};
use super::peers::Peers;
use super::plan::{self, Plan};
use super::ports::Ports;
use super::rule_id::{DENY_TIER, RuleId, selector};
use super::rule_warnings::Written;
use super::stored;
use crate::args::firewall::{Allow, ChangeFlags, Deny, RuleFlags};
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::first_names;

/// Hosts that a message names.
const NAMED_MAX: usize = 5;

pub(crate) async fn allow(args: &Allow, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    run(
        Action::Allow,
        RuleOptions { limit: args.limit, ..RuleOptions::default() },
        &args.rule,
        &args.change,
        env,
    )
    .await
}

pub(crate) async fn deny(args: &Deny, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    run(
        Action::Deny,
        RuleOptions { rejects: args.reject, ..RuleOptions::default() },
        &args.rule,
        &args.change,
        env,
    )
    .await
}

async fn run(
    action: Action,
    mut options: RuleOptions,
    args: &RuleFlags,
    change: &ChangeFlags,
    env: &mut Environment,
) -> Result<ExitStatus, CommandError> {
    let (direction, (own_flag, own), (other_flag, other)) = match args.out {
        false => (PolicyType::Ingress, ("--to", &args.to), ("--from", &args.from)),
        true => (PolicyType::Egress, ("--from", &args.from), ("--to", &args.to)),
    };
    let (is_default, mut own, mut other) =
        (own.is_empty(), Peers::parse(own_flag, own)?, Peers::parse(other_flag, other)?);
    other.names.extend(args.list.list.clone());
    let ports = match Ports::parse(&args.ports)? {
        ports if !ports.is_empty() => ports,
        _ if args.ports.is_empty() && !other.is_anywhere() => vec![Ports::Any],
        _ => {
            return Err(format!(
                "name a port, such as 443/tcp or https, or say who is meant with {other_flag}"
            )
            .into());
        }
    };
    options.expires = plan::end(env, args.lifetime, 1)?;
    let (client, mut plan) = (env.client()?, Plan::default());
    let mut endpoints = stored::list(&client, Kind::HostEndpoint, None).await?;
    if is_default {
        own = Peers::host(stored::this_host(&client, &format!("name the hosts with {own_flag}"))?);
    }
    own.all |= own.is_anywhere();
    let ids: Vec<RuleId<'_>> = ports
        .iter()
        .map(|ports| RuleId { action, direction, ports: *ports, own: &own, other: &other })
        .collect();
    plan.can_close_ssh = (action == Action::Deny) != args.remove;
    if args.remove {
        remove(&client, &ids, &endpoints, &mut plan).await?;
        return plan.run(env, &client, change, &change.trial).await;
    }
    let new_list = args.list.filename.as_deref().zip(args.list.list.as_deref());
    if let Some((path, name)) = new_list {
        let nets = list::read(env, path, args.list.public_only)?;
        list::replace(
            &mut plan,
            name,
            Purpose::Rules,
            &list::parts(&client, name, Purpose::Rules).await?,
            &nets,
        );
    }
    let ends =
        [own.resolve(&client, None).await?, other.resolve(&client, new_list.map(|(_, name)| name)).await?];
    if !ends[0].selectors.is_empty() && (!ends[0].nets.is_empty() || !ends[0].lists.is_empty()) {
        return Err(format!("{own_flag} has hosts and addresses; use one command for each").into());
    }
    if action == Action::Deny {
        add_tier(&client, &mut plan).await?;
    } else if change.trial.confirm.is_none() && !own.labels.is_empty() {
        endpoints.extend(stored::list(&client, Kind::WorkloadEndpoint, None).await?);
        refuse_closing(&endpoints, &selector(&ends[0]))?;
    }
    for id in &ids {
        id.plan(&client, &mut plan, id.policy(&ends, options)?).await?;
        if action == Action::Allow && stored::find(&client, &id.opposite().key()).await?.is_some() {
            env.console.warn(&format!(
                "a deny wins over this rule; to take it back: appliance ctl {} --remove",
                id.opposite().command()
            ));
        }
    }
    let written = Written {
        ids: &ids,
        options,
        selector: parse(&selector(&ends[0]))?,
        ends: &ends,
        endpoints: &endpoints,
    };
    written.warn(env, &client).await?;
    plan.run(env, &client, change, &change.trial).await
}

/// A rule that does not exist is no error, so that a script can be repeated. But a port that another rule keeps open is one.
async fn remove(
    client: &Client,
    ids: &[RuleId<'_>],
    endpoints: &[AnyResource],
    plan: &mut Plan,
) -> Result<(), CommandError> {
    for id in ids {
        if let Some(stored) = stored::find(client, &id.key()).await? {
            plan.delete(&stored);
            plan.say(format!("Removed: {}", id.command()));
            continue;
        }
        let (command, policies) =
            (id.command(), stored::list(client, Kind::GlobalNetworkPolicy, None).await?);
        let (verb, ports) = (id.action.as_str().to_lowercase(), id.ports.to_string());
        let own = parse(&selector(&id.own.resolve(client, None).await.unwrap_or_default()))?;
        let hosts =
            endpoints.iter().map(|endpoint| &endpoint.meta().labels).filter(|labels| own.matches(labels));
        let is_similar = |policy: &&AnyResource| {
            let mut words =
                policy.meta().annotations.get(COMMAND).into_iter().flat_map(|other| other.split([' ', '/']));
            let applies =
                |theirs: Selector| theirs == own || hosts.clone().any(|labels| theirs.matches(labels));
            words.next() == Some(&verb)
                && words.next() == ports.split('/').next()
                && policy.policy().is_some_and(|spec| parse(&spec.selector).is_ok_and(applies))
        };
        let similar =
            policies.iter().filter(is_similar).filter_map(|policy| policy.meta().annotations.get(COMMAND));
        let similar: String =
            similar.take(NAMED_MAX).map(|other| format!("\n  appliance ctl {other} --remove")).collect();
        if !similar.is_empty() {
            return Err(format!("nothing was changed, because there is no rule \"{command}\". These are for the same port:{similar}").into());
        }
        plan.say(format!("No such rule: {command}"));
    }
    Ok(())
}

async fn add_tier(client: &Client, plan: &mut Plan) -> Result<(), CommandError> {
    let (name, order) = DENY_TIER;
    match stored::find(client, &ResourceKey::global(Kind::Tier, name)).await? {
        Some(AnyResource::Tier(tier)) if tier.spec.default_action != Some(TierAction::Pass) => {
            return Err(format!(
                "the tier {name} would deny all other packets too; set its defaultAction to Pass"
            )
            .into());
        }
        Some(tier) => plan.keep(&tier),
        None => {
            let spec = TierSpec { order: Some(order), default_action: Some(TierAction::Pass) };
            plan.put(Tier { metadata: ObjectMeta::named(name), spec, ..Tier::default() }.into(), None);
        }
    }
    Ok(())
}

/// With any policy in the tier `default`, the profiles of an endpoint do not decide any more.
fn refuse_closing(endpoints: &[AnyResource], selector: &str) -> Result<(), CommandError> {
    let selector = parse(selector)?;
    let has_profiles = |endpoint: &&AnyResource| match endpoint {
        AnyResource::HostEndpoint(endpoint) => !endpoint.is_protected() && !endpoint.spec.profiles.is_empty(),
        AnyResource::WorkloadEndpoint(endpoint) => !endpoint.spec.profiles.is_empty(),
        _ => false,
    };
    let closed =
        endpoints.iter().filter(has_profiles).filter(|endpoint| selector.matches(&endpoint.meta().labels));
    match first_names(closed.map(|endpoint| endpoint.key().to_string()), NAMED_MAX) {
        closed if closed.is_empty() => Ok(()),
        closed => Err(format!(
            "nothing was changed, because a policy for these labels would close what the profiles of {closed} allow. Add the rule to a \
             profile, or try the change with --confirm 60s"
        ).into()),
    }
}

fn parse(selector: &str) -> Result<Selector, String> {
    selector.parse().map_err(|error| format!("{selector}: {error}"))
}
