//! Counts what staged policies would deny if they were enforced.
//!
//! Before the policies of an endpoint, a packet goes through these chains. They have the rules of all policies as if the
//! staged ones were enforced, but a rule that decides only returns, and the rules of staged policies that deny count the
//! packet. Each tier has a chain of its own, so that a Pass rule can go to the next one. So no verdict changes.
//!
//! A long tier is divided like an enforced one. There, a rule that decides sets the bit of Pass to leave all parts.

use std::sync::Arc;

use appliance_resources::stage::{AtTheEnd, Stage};
use appliance_resources::{Action, PolicyType, ResourceKey, TierAction};

use crate::nft::{Chain, Expr, Interim, Rule};
use crate::policy::desired::{Endpoint, EndpointTier, PolicyList, ProfileRef};
use crate::policy::rules::{Rules, name_hash};
use crate::rule_renderer::cache::Purpose;
use crate::rule_renderer::index::{Item, Place, divide};
use crate::rule_renderer::policy_chains::direction;
use crate::rule_renderer::rule_matches::kernel_rules;
use crate::rule_renderer::sections::Owner;
use crate::rule_renderer::{Table, names};

/// The label of a rule that counts begins with this word and the policy.
pub(crate) const LABEL: &str = "staged";

/// Later tiers are not divided: each tier before them takes one of the 16 nested jumps that the kernel allows.
const DIVIDED_TIERS_MAX: usize = 7;

/// The chains of one endpoint in one stage.
#[derive(Clone)]
pub(super) struct Staged {
    pub(super) first: String,
    /// Then the bit must be clear before them, and may be set afterwards.
    pub(super) uses_pass_bit: bool,
}

/// Adds these chains. `None` without staged policies.
pub(super) fn render<'a>(
    table: &mut Table<'a>,
    stage: Stage,
    key: &ResourceKey,
    endpoint: &'a Endpoint,
) -> Option<Staged> {
    let info = stage.info();
    let applies = |tier: &&EndpointTier| !tier.policies(info.direction()).is_empty();
    let tiers = endpoint.staged.get(&info.policies).into_iter().flatten();
    let tiers: Vec<&EndpointTier> = tiers.filter(applies).collect();
    if !tiers.is_empty() {
        let known = table.staged.iter().find(|(of, known, _)| *of == stage && *known == tiers);
        return known
            .map(|(.., staged)| staged.clone())
            .or_else(|| Some(tier_chains(table, stage, key, tiers)));
    }
    let replacing =
        endpoint.replacing.get(&info.direction()).filter(|_| info.end == AtTheEnd::TiersAndProfiles)?;
    let mut chain = TierChain { direction: info.direction(), next: None, rules: Vec::new() };
    chain.profiles(table, &endpoint.profiles);
    replacing.iter().for_each(|key| chain.push(key, "no rule matched", vec![Expr::Counter]));
    let first = names::staged(stage, key, 0);
    table.add_chain(&first, Chain::new(chain.rules).with_interim(Interim::Empty));
    Some(Staged { first, uses_pass_bit: false })
}

fn tier_chains<'a>(
    table: &mut Table<'a>,
    stage: Stage,
    key: &ResourceKey,
    tiers: Vec<&'a EndpointTier>,
) -> Staged {
    let info = stage.info();
    let mut uses_pass_bit = false;
    for (index, tier) in tiers.iter().enumerate() {
        let next = (index + 1 < tiers.len()).then(|| names::staged(stage, key, index + 1));
        let mut chain = TierChain { direction: info.direction(), next, rules: Vec::new() };
        let (name, list) = (names::staged(stage, key, index), tier.list(info.direction()));
        if index < DIVIDED_TIERS_MAX && chain.is_long(table, list) {
            let tier = names::tier(&tier.name, &format!("{}/{LABEL}", info.name));
            chain.rules = chain.divided(table, list, &Owner { tier, endpoint: &name });
            uses_pass_bit = true;
        } else {
            chain.rules =
                chain.deciding(list).flat_map(|rule| chain.rule(table, rule, Place::Owner)).collect();
        }
        if info.end != AtTheEnd::NextStage {
            chain.end_of_tier(tier);
        }
        table.add_chain(name, Chain::new(chain.rules).with_interim(Interim::Empty));
    }
    let staged = Staged { first: names::staged(stage, key, 0), uses_pass_bit };
    table.staged.extend(uses_pass_bit.then(|| (stage, tiers, staged.clone())));
    staged
}

/// A policy, and the index of one of its rules.
type RuleOf<'a> = (&'a Rules, usize);

/// The chain of one tier under construction.
struct TierChain {
    direction: PolicyType,
    /// The chain of the next tier.
    next: Option<String>,
    rules: Vec<Rule>,
}

impl TierChain {
    fn deciding<'a>(&self, policies: &'a [Arc<Rules>]) -> impl Iterator<Item = RuleOf<'a>> {
        policies.iter().flat_map(|policy| {
            let rules = policy.rules(self.direction).iter().enumerate();
            rules.filter(|(_, rule)| rule.action != Action::Log).map(|(index, _)| (&**policy, index))
        })
    }

    fn is_long(&self, table: &Table<'_>, list: &PolicyList) -> bool {
        (1..).zip(self.deciding(list)).any(|(count, _)| table.options.parts.divides(count))
    }

    fn divided<'a>(&self, table: &mut Table<'a>, list: &'a PolicyList, owner: &Owner<'_>) -> Vec<Rule> {
        let name = |(policy, index): &RuleOf<'_>| format!("{} rule {index}", names::object(&policy.key));
        let item = |of @ &(policy, index): &RuleOf<'a>| {
            let rule = &policy.rules(self.direction)[index];
            // From a part, the way to the next tier would need too many nested jumps.
            let stays = rule.action == Action::Pass && self.next.is_some();
            Item { name: name(of), conditions: (!stays).then_some(std::slice::from_ref(rule)), may_end: true }
        };
        let on_pass = self.next.clone().filter(|_| list.has_pass(self.direction));
        table.in_sections(
            list,
            &Purpose::Count { direction: self.direction, on_pass },
            owner,
            |table, owner, policies| {
                let (all, mut rules) = (Vec::from_iter(self.deciding(policies)), Vec::new());
                // One policy can have thousands of rules.
                for section in table.options.parts.sections(&all, |rule| name_hash(&name(rule))) {
                    let items = section.iter().map(item).collect();
                    rules.extend(divide(table, owner, items, |table, at, place| {
                        self.rule(table, section[at], place)
                    }));
                }
                rules
            },
        )
    }

    fn rule(&self, table: &mut Table<'_>, (policy, index): RuleOf<'_>, place: Place) -> Vec<Rule> {
        let rule = &policy.rules(self.direction)[index];
        let mut action =
            Vec::from_iter((rule.action == Action::Deny && policy.is_staged()).then_some(Expr::Counter));
        if place == Place::Part {
            action.push(Expr::SetMark { keep: u32::MAX, set: table.structure.settings.marks.pass });
        }
        action.push(if rule.action == Action::Pass { self.next_tier() } else { Expr::ret() });
        kernel_rules(table, rule, &self.label(&policy.key, &index.to_string()), &action)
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
        if policies.iter().all(|policy| policy.is_staged()) {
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
