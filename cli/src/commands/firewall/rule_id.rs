//! One rule of `allow` or `deny`, and its policy.
//!
//! An Allow is a policy without an order in the tier `default`, so all policies with an order come before it. A Deny is in an
//! earlier tier of its own, which passes all other packets on, so it closes nothing else.

use appliance_resources::protection::{COMMAND, PROTECTED, short_hash};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{
    Action, AnyResource, EntityRule, GlobalNetworkPolicy, Kind, ObjectMeta, PolicySpec, PolicyType,
    ResourceKey, Rule,
};

use super::peers::{Peers, Resolved};
use super::plan::{Plan, lasts, slug};
use super::ports::Ports;
use super::stored;
use crate::client::Client;
use crate::exit::CommandError;

/// The tier of `deny`, and its order: before all built-in tiers.
pub(crate) const DENY_TIER: (&str, f64) = ("ctl-deny", 100.0);

/// An Allow with a limit comes before those without an order.
const LIMIT_ORDER: f64 = 1_000_000.0;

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
    pub(super) fn command(&self) -> String {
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

    pub(super) fn opposite(&self) -> RuleId<'_> {
        RuleId {
            action: if self.action == Action::Allow { Action::Deny } else { Action::Allow },
            ..self.clone()
        }
    }
}

/// The selector of the policy.
pub(super) fn selector(own: &Resolved) -> String {
    if own.selectors.is_empty() { format!("has({PROTECTED})") } else { own.selectors.join(" || ") }
}

fn has_one_family(rule: &Rule) -> bool {
    let of_nets =
        [&rule.source, &rule.destination].into_iter().filter_map(|end| Some(end.nets.first()?.contains(':')));
    let of_protocol = rule.protocol.filter(|_| rule.icmp.is_some()).map(|protocol| protocol.is_icmp_v6());
    let are_ipv6: Vec<bool> = of_nets.chain(of_protocol).collect();
    are_ipv6.iter().all(|is_ipv6| *is_ipv6 == are_ipv6[0])
}
