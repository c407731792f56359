//! `allow` and `deny`.
//!
//! An Allow is a policy at the end of the tier `default`, so the Deny rules of other policies come before it. A Deny is in an
//! earlier tier of its own, which passes all other packets on, so it closes nothing else.

use appliance_resources::protection::{self, COMMAND, PROTECTED, short_hash};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{
    Action, AnyResource, EntityRule, GlobalNetworkPolicy, Kind, Labels, ObjectMeta, PolicySpec, PolicyType,
    ResourceKey, Rule, Selector, Tier, TierAction, TierSpec,
};

use super::list::{self, Purpose};
use super::peers::{self, Peers, Resolved};
use super::plan::{self, Plan, lasts, slug};
use super::ports::Ports;
use super::stored;
use crate::args::firewall::{Allow, ChangeFlags, Deny, RuleFlags};
use crate::client::Client;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::first_names;

/// The tier of `deny`, and its order: before all built-in tiers.
const DENY_TIER: (&str, f64) = ("ctl-deny", 100.0);

/// An Allow with a limit comes before those without an order.
const LIMIT_ORDER: f64 = 1_000_000.0;

/// Hosts that a message names.
const NAMED_MAX: usize = 5;

/// What identifies a rule. Its options do not, so another command can change them.
#[derive(Clone)]
pub(super) struct RuleId<'a> {
    pub(super) action: Action,
    pub(super) direction: PolicyType,
    pub(super) ports: Ports,
    /// The hosts that enforce it.
    pub(super) own: &'a Peers,
    /// The other end.
    pub(super) other: &'a Peers,
}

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
        remove(&client, &ids, &mut plan).await?;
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
    warn_of_hosts(env, &ids[0], &ends, &endpoints);
    let repeated = ids.iter().flat_map(|id| {
        ["the selector matches no", "spec.ingress[", "spec.egress["]
            .map(|start| format!("{}: {start}", id.key()))
    });
    env.console.warnings().ignore(repeated);
    let is_ssh = ports
        .iter()
        .any(|ports| ports.has_tcp_port(client.ssh_session().map_or(22, |session| session.local.port())));
    let status = plan.run(env, &client, change, &change.trial).await?;
    if is_ssh && !args.out && (action == Action::Deny || !other.is_anywhere()) {
        env.console.err("Note: rules do not close the port of SSH. Use `block ADDRESS`, or `protect --ssh-from NETWORK`.\n");
    }
    Ok(status)
}

impl RuleId<'_> {
    /// The policy. `ends` are the hosts that enforce it, and the other end.
    pub(super) fn policy(
        &self,
        ends: &[Resolved; 2],
        options: RuleOptions,
    ) -> Result<AnyResource, CommandError> {
        // Hosts that are named by their addresses are not known in advance, so all protected ones get the rule.
        let own = if ends[0].selectors.is_empty() { ends[0].entities() } else { vec![EntityRule::default()] };
        let mut rules = Vec::new();
        for rule in self.ports.rules(self.action) {
            for (own, other) in own
                .iter()
                .flat_map(|own| ends[1].entities().into_iter().map(move |other| (own.clone(), other)))
            {
                let (source, destination) =
                    if self.direction == PolicyType::Ingress { (other, own) } else { (own, other) };
                let destination = EntityRule { ports: rule.destination.ports.clone(), ..destination };
                rules.push(Rule { source, destination, metadata: options.metadata(), ..rule.clone() });
            }
        }
        rules.retain(has_one_family);
        if rules.is_empty() {
            return Err("--from and --to have no addresses of the same IP version".into());
        }
        let mut spec =
            PolicySpec { selector: selector(&ends[0]), types: vec![self.direction], ..PolicySpec::default() };
        *(if self.direction == PolicyType::Ingress { &mut spec.ingress } else { &mut spec.egress }) = rules;
        spec.order = options.limit.map(|_| LIMIT_ORDER);
        if self.action == Action::Deny {
            DENY_TIER.0.clone_into(&mut spec.tier);
        }
        let metadata = ObjectMeta {
            annotations: [(COMMAND.to_owned(), self.command())].into(),
            ..ObjectMeta::named(self.key().name)
        };
        let mut policy = AnyResource::from(GlobalNetworkPolicy { metadata, spec });
        policy.set_defaults();
        Ok(policy)
    }

    /// Writes the policy, unless the stored one has the same effect.
    pub(super) async fn plan(
        &self,
        client: &Client,
        plan: &mut Plan,
        mut policy: AnyResource,
    ) -> Result<(), CommandError> {
        let stored = stored::find(client, &self.key()).await?;
        let options = |policy: &AnyResource| policy.rules().next().map(Rule::options).unwrap_or_default();
        if let (Some(stored), AnyResource::GlobalNetworkPolicy(new)) =
            (stored.as_ref().map(options), &mut policy)
        {
            for rule in new
                .spec
                .ingress
                .iter_mut()
                .chain(&mut new.spec.egress)
                .filter(|rule| lasts(stored.expires, rule.options().expires))
            {
                rule.metadata = RuleOptions { expires: stored.expires, ..rule.options() }.metadata();
            }
        }
        let verb = if self.action == Action::Allow { "allowed" } else { "denied" };
        let text = match options(&policy).to_string() {
            options if options.is_empty() => self.describe(),
            options => format!("{}, {options}", self.describe()),
        };
        match stored.filter(|stored| stored.policy() == policy.policy()) {
            Some(stored) => {
                plan.keep(&stored);
                plan.say(format!("Already {verb}: {text}"));
            }
            None => {
                plan.put(policy, None);
                plan.say(format!("{}{}: {text}", verb[..1].to_uppercase(), &verb[1..]));
            }
        }
        Ok(())
    }

    fn ends(&self) -> (&Peers, &Peers) {
        if self.direction == PolicyType::Ingress { (self.other, self.own) } else { (self.own, self.other) }
    }

    fn describe(&self) -> String {
        let ((from, to), out) =
            (self.ends(), if self.direction == PolicyType::Egress { "outgoing " } else { "" });
        format!(
            "{out}{}{} from {from} to {to}",
            self.ports,
            if self.ports == Ports::Any { " port" } else { "" }
        )
    }

    /// The canonical command, without the options.
    fn command(&self) -> String {
        let ((from, to), out) =
            (self.ends(), if self.direction == PolicyType::Egress { " --out" } else { "" });
        format!(
            "{} {}{out}{}{}",
            self.action.as_str().to_lowercase(),
            self.ports,
            from.arguments("--from"),
            to.arguments("--to")
        )
    }

    pub(super) fn key(&self) -> ResourceKey {
        let command = self.command();
        ResourceKey::global(Kind::GlobalNetworkPolicy, format!("{}-{}", slug(&command), short_hash(&command)))
    }

    fn opposite(&self) -> RuleId<'_> {
        RuleId {
            action: if self.action == Action::Allow { Action::Deny } else { Action::Allow },
            ..self.clone()
        }
    }
}

/// The selector of the policy.
fn selector(own: &Resolved) -> String {
    if own.selectors.is_empty() { format!("has({PROTECTED})") } else { own.selectors.join(" || ") }
}

fn has_one_family(rule: &Rule) -> bool {
    let of_nets =
        [&rule.source, &rule.destination].into_iter().filter_map(|end| Some(end.nets.first()?.contains(':')));
    let of_protocol = rule.protocol.filter(|_| rule.icmp.is_some()).map(|protocol| protocol.is_icmp_v6());
    let are_ipv6: Vec<bool> = of_nets.chain(of_protocol).collect();
    are_ipv6.iter().all(|is_ipv6| *is_ipv6 == are_ipv6[0])
}

/// A rule that does not exist is no error, so that a script can be repeated. But a port that another rule keeps open is one.
async fn remove(client: &Client, ids: &[RuleId<'_>], plan: &mut Plan) -> Result<(), CommandError> {
    for id in ids {
        if let Some(stored) = stored::find(client, &id.key()).await? {
            plan.delete(&stored);
            plan.say(format!("Removed: {}", id.command()));
            continue;
        }
        let (command, policies) =
            (id.command(), stored::list(client, Kind::GlobalNetworkPolicy, None).await?);
        let (verb, ports) = (id.action.as_str().to_lowercase(), id.ports.to_string());
        let is_similar = |other: &&String| {
            let mut words = other.split([' ', '/']);
            words.next() == Some(&verb)
                && words.next() == ports.split('/').next()
                && other.contains(&id.own.arguments(if id.direction == PolicyType::Ingress {
                    "--to"
                } else {
                    "--from"
                }))
        };
        let similar =
            policies.iter().filter_map(|policy| policy.meta().annotations.get(COMMAND)).filter(is_similar);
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
    let selector: Selector = selector.parse().map_err(|error| format!("{selector}: {error}"))?;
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

/// Says in the terms of the command why a rule has no effect yet. A host is named by the label of its endpoint, so a rule waits for
/// `protect`.
fn warn_of_hosts(env: &mut Environment, id: &RuleId<'_>, ends: &[Resolved; 2], endpoints: &[AnyResource]) {
    let is_waiting =
        |host: &&String| endpoints.iter().all(|endpoint| endpoint.key() != protection::endpoint_key(host));
    for host in ends.iter().flat_map(|end| &end.hosts).filter(is_waiting) {
        env.console.warn(&format!(
            "{host} is not protected, so the rule has no effect for it until: appliance ctl protect {host}"
        ));
    }
    let is_unused = |labels: &&Vec<(String, String)>| {
        let has_them = |own: &Labels| labels.iter().all(|(key, value)| own.get(key) == Some(value));
        !endpoints.iter().any(|endpoint| has_them(&endpoint.meta().labels))
    };
    for labels in id.own.labels.iter().chain(&id.other.labels).filter(is_unused) {
        let labels = peers::together(labels);
        env.console.warn(&format!(
            "no protected host has {labels} yet; to label one: appliance ctl protect HOST --label {labels}"
        ));
    }
}
