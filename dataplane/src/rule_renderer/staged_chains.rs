//! Counts what staged policies would deny if they were enforced.
//!
//! Before the policies of an endpoint, a packet goes through these chains. They have the rules of all policies as if the
//! staged ones were enforced, but a rule that decides only returns, and the rules of staged policies that deny count the
//! packet. Each tier has a chain of its own, so that a Pass rule can go to the next one. So no verdict changes.

use appliance_resources::stage::{AtTheEnd, Stage};
use appliance_resources::{Action, PolicyType, ResourceKey, TierAction};

use crate::nft::{Chain, Expr, Rule};
use crate::policy::desired::{Endpoint, EndpointTier, ProfileRef};
use crate::rule_renderer::policy_chains::direction;
use crate::rule_renderer::rule_matches::kernel_rules;
use crate::rule_renderer::{Table, names};

/// The label of a rule that counts begins with this word and the policy.
pub(crate) const LABEL: &str = "staged";

/// Adds the chains of one endpoint in one stage, and returns the name of the first. `None` without staged policies.
pub(crate) fn render(
    table: &mut Table<'_>,
    stage: Stage,
    key: &ResourceKey,
    endpoint: &Endpoint,
) -> Option<String> {
    let info = stage.info();
    let applies = |tier: &&EndpointTier| !tier.policies(info.direction()).is_empty();
    let tiers = endpoint.staged.get(&info.policies).into_iter().flatten();
    let tiers: Vec<&EndpointTier> = tiers.filter(applies).collect();
    for (index, tier) in tiers.iter().enumerate() {
        let next = (index + 1 < tiers.len()).then(|| names::staged(stage, key, index + 1));
        let mut chain = TierChain { direction: info.direction(), next, rules: Vec::new() };
        chain.policies(table, tier);
        if info.end != AtTheEnd::NextStage {
            chain.end_of_tier(tier);
        }
        let rules = chain.rules;
        table.add_chain(names::staged(stage, key, index), Chain::new(rules));
    }
    let has_profiles = info.end == AtTheEnd::TiersAndProfiles && tiers.is_empty();
    let replacing = endpoint.replacing.get(&info.direction()).filter(|_| has_profiles);
    if let Some(replacing) = replacing {
        let mut chain = TierChain { direction: info.direction(), next: None, rules: Vec::new() };
        chain.profiles(table, &endpoint.profiles);
        replacing.iter().for_each(|key| chain.push(key, "no rule matched", vec![Expr::Counter]));
        let rules = chain.rules;
        table.add_chain(names::staged(stage, key, 0), Chain::new(rules));
    }
    (replacing.is_some() || !tiers.is_empty()).then(|| names::staged(stage, key, 0))
}

/// Whether a policy is staged.
fn is_staged(key: &ResourceKey) -> bool {
    key.kind.enforced_kind().is_some()
}

/// The chain of one tier under construction.
struct TierChain {
    direction: PolicyType,
    /// The chain of the next tier.
    next: Option<String>,
    rules: Vec<Rule>,
}

impl TierChain {
    fn policies(&mut self, table: &mut Table<'_>, tier: &EndpointTier) {
        for policy in tier.policies(self.direction) {
            let key = &policy.key;
            for (index, rule) in policy.rules(self.direction).iter().enumerate() {
                let decision = match rule.action {
                    Action::Log => continue,
                    Action::Pass => self.next_tier(),
                    Action::Allow | Action::Deny => Expr::ret(),
                };
                let counts = rule.action == Action::Deny && is_staged(key);
                let action: Vec<Expr> =
                    counts.then_some(Expr::Counter).into_iter().chain([decision]).collect();
                let label = self.label(key, &index.to_string());
                self.rules.extend(kernel_rules(table, rule, &label, &action));
            }
        }
    }

    /// What a profile decides is not the effect of a staged policy.
    fn profiles(&mut self, table: &mut Table<'_>, profiles: &[ProfileRef]) {
        for rule in
            profiles.iter().filter_map(ProfileRef::rules).flat_map(|rules| rules.rules(self.direction))
        {
            if matches!(rule.action, Action::Allow | Action::Deny) {
                self.rules.extend(kernel_rules(table, rule, "decided by a profile", &[Expr::ret()]));
            }
        }
    }

    /// If all policies of the tier are staged, the end of the tier denies a packet only because of them.
    fn end_of_tier(&mut self, tier: &EndpointTier) {
        if tier.default_action == TierAction::Pass {
            let next = self.next_tier();
            self.rules.push(Rule::new("next tier", vec![next]));
            return;
        }
        let policies = tier.policies(self.direction);
        if policies.iter().all(|policy| is_staged(&policy.key)) {
            let end = format!("end of tier {}", tier.name);
            policies.iter().for_each(|policy| self.push(&policy.key, &end, vec![Expr::Counter]));
        }
    }

    fn next_tier(&self) -> Expr {
        self.next.as_ref().map_or_else(Expr::ret, Expr::goto)
    }

    fn push(&mut self, key: &ResourceKey, what: &str, exprs: Vec<Expr>) {
        self.rules.push(Rule::new(&self.label(key, what), exprs));
    }

    fn label(&self, key: &ResourceKey, what: &str) -> String {
        format!("{LABEL} {}: {} {what}", names::staged_label(key), direction(self.direction))
    }
}
