//! Counts what staged policies would deny if they were enforced.
//!
//! Before the policies of an endpoint, a packet goes through these chains. They have the rules of all policies as if the
//! staged ones were enforced, but a rule that decides only returns, and the rules of staged policies that deny count the
//! packet. So no verdict changes.
//!
//! The endpoint jumps to the chain of each tier in turn, because the kernel allows only 16 nested chains. Here, the Pass bit
//! means that the packet is decided: it skips the later tiers, and leaves all parts of a long tier.
//!
//! A *part* is a chain with some rules of a long tier, which a packet skips if it cannot match them (`index`).

use std::fmt::Display;
use std::sync::Arc;

use appliance_resources::packet::stage::{AtTheEnd, Stage};
use appliance_resources::{Action, PolicyType, ResourceKey};

use crate::nft::rule_label::words;
use crate::nft::{Chain, Expr, Interim, Purpose, Rule, RuleLabel};
use crate::policy::desired::{Endpoint, EndpointTier, PolicyList, ProfileRef};
use crate::policy::rules::{Rules, name_hash};
use crate::rule_renderer::index::{Item, ItemPlace, ListUse, divide};
use crate::rule_renderer::rule_matches::kernel_rules;
use crate::rule_renderer::sections::Owner;
use crate::rule_renderer::{TableBuilder, names};

/// The chains of one endpoint in one stage.
#[derive(Clone)]
pub(super) struct Staged {
    /// In the order of their tiers.
    pub(super) chains: Vec<String>,
    /// Whether the chains use the Pass bit. Then the caller must clear it before them and after them.
    pub(super) uses_pass_bit: bool,
}

/// Adds the chains that count for an endpoint in one stage. `None` if no staged policy has an effect there.
pub(super) fn render<'a>(
    table: &mut TableBuilder<'a>,
    stage: Stage,
    key: &ResourceKey,
    endpoint: &'a Endpoint,
) -> Option<Staged> {
    let info = stage.info();
    let applies = |tier: &&EndpointTier| !tier.policies(info.direction()).is_empty();
    let tiers = endpoint.staged.get(&info.policies).into_iter().flatten();
    let tiers: Vec<&EndpointTier> = tiers.filter(applies).collect();
    if !tiers.is_empty() {
        // Endpoints with the same long lists share their chains.
        let known = table.staged.iter().find(|(of, known, _)| *of == stage && *known == tiers);
        if let Some((.., staged)) = known {
            return Some(staged.clone());
        }
        return Some(tier_chains(table, stage, key, tiers));
    }

    // No policy is left for this direction. If that is because a staged policy replaces one, the profiles would decide, and each packet
    // that they do not match would be denied because of the staged policy.
    let replacing =
        endpoint.replacing.get(&info.direction()).filter(|_| info.end == AtTheEnd::TiersAndProfiles)?;
    let mut chain = TierChain { direction: info.direction(), is_last: true, rules: Vec::new() };
    chain.profiles(table, &endpoint.profiles);
    replacing.iter().for_each(|key| chain.count(key, &Purpose::NoRuleMatched));

    let name = names::staged(stage, key, 0);
    table.add_chain(&name, Chain::new(chain.rules).with_interim(Interim::Empty));
    Some(Staged { chains: vec![name], uses_pass_bit: false })
}

/// Adds one chain for each tier.
fn tier_chains<'a>(
    table: &mut TableBuilder<'a>,
    stage: Stage,
    key: &ResourceKey,
    tiers: Vec<&'a EndpointTier>,
) -> Staged {
    let info = stage.info();

    let mut chains = Vec::new();
    let mut is_divided = false;
    for (index, tier) in tiers.iter().enumerate() {
        let is_last = index + 1 == tiers.len();
        let mut chain = TierChain { direction: info.direction(), is_last, rules: Vec::new() };
        let (name, list) = (names::staged(stage, key, index), tier.policies(info.direction()));
        if chain.is_long(table, list) {
            let tier = names::tier(&tier.name, &format!("{}/staged", info.name));
            chain.rules = chain.divided(table, list, &Owner { tier, endpoint: &name });
            is_divided = true;
        } else {
            chain.rules = chain
                .deciding(list.iter())
                .flat_map(|rule| chain.rule(table, rule, ItemPlace::Owner))
                .collect();
        }

        if tier.denies_at_the_end(&info) {
            chain.deny_at_the_end(table, tier);
        }
        table.add_chain(&name, Chain::new(chain.rules).with_interim(Interim::Empty));
        chains.push(name);
    }

    let staged = Staged { chains, uses_pass_bit: is_divided || tiers.len() > 1 };
    if is_divided {
        table.staged.push((stage, tiers, staged.clone()));
    }
    staged
}

/// A policy, and the index of one of its rules.
type RuleOf<'a> = (&'a Rules, usize);

/// The chain of one tier under construction.
struct TierChain {
    direction: PolicyType,
    /// Whether no tier follows.
    is_last: bool,
    rules: Vec<Rule>,
}

impl TierChain {
    /// The rules of these policies that can decide about a packet, which are all but the Log rules.
    fn deciding<'a>(
        &self,
        policies: impl Iterator<Item = &'a Arc<Rules>>,
    ) -> impl Iterator<Item = RuleOf<'a>> {
        policies.flat_map(|policy| {
            let rules = policy.rules(self.direction).iter().enumerate();
            rules.filter(|(_, rule)| rule.action != Action::Log).map(|(index, _)| (&**policy, index))
        })
    }

    /// Whether the list has enough rules to be divided into parts. It stops counting at that number.
    fn is_long(&self, table: &TableBuilder<'_>, list: &PolicyList) -> bool {
        (1..).zip(self.deciding(list.iter())).any(|(count, _)| table.options.parts.divides(count))
    }

    fn divided(&self, table: &mut TableBuilder<'_>, list: &PolicyList, owner: &Owner<'_>) -> Vec<Rule> {
        table.in_sections(
            list,
            &ListUse::Count { direction: self.direction, is_last: self.is_last },
            owner,
            |table, names, policies| {
                let (all, mut rules) = (Vec::from_iter(self.deciding(policies.iter())), Vec::new());
                // One policy can have thousands of rules.
                for section in table.options.parts.sections(&all, |_| 1, |rule| name_hash(&item_name(*rule)))
                {
                    let items = section.iter().map(|rule| self.item(*rule)).collect();
                    rules.extend(divide(table, names, items, |table, at, place| {
                        self.rule(table, section[at], place)
                    }));
                }
                rules
            },
        )
    }

    fn item<'a>(&self, of @ (policy, index): RuleOf<'a>) -> Item<'a> {
        let rule = &policy.rules(self.direction)[index];
        // A packet leaves all parts only if it counts as decided. A Pass rule before a further tier decides nothing, so it
        // cannot be in a part.
        let stays = rule.action == Action::Pass && !self.is_last;
        Item {
            name: item_name(of),
            conditions: (!stays).then_some(std::slice::from_ref(rule)),
            may_end: true,
        }
    }

    /// The kernel rules for one rule. They count the packet if a staged policy denies it, and mark it as decided if later rules must be
    /// skipped.
    fn rule(&self, table: &mut TableBuilder<'_>, (policy, index): RuleOf<'_>, place: ItemPlace) -> Vec<Rule> {
        let rule = &policy.rules(self.direction)[index];
        let mut action =
            Vec::from_iter((rule.action == Action::Deny && policy.is_staged()).then_some(Expr::Counter));
        let skips_later_tiers = !self.is_last && rule.action != Action::Pass;
        if place == ItemPlace::Part || skips_later_tiers {
            action.push(decided(table));
        }
        action.push(Expr::ret());
        kernel_rules(table, rule, &self.label(&policy.key, &index), &action)
    }

    /// Adds rules that return for the packets that a profile allows or denies, because no staged policy is the cause of that verdict.
    fn profiles(&mut self, table: &mut TableBuilder<'_>, profiles: &[ProfileRef]) {
        for rule in
            profiles.iter().filter_map(ProfileRef::rules).flat_map(|rules| rules.rules(self.direction))
        {
            if matches!(rule.action, Action::Allow | Action::Deny) {
                self.rules.extend(kernel_rules(table, rule, &"decided by a profile".into(), &[Expr::ret()]));
            }
        }
    }

    /// Adds the end of a tier that denies by default. If all its policies are staged, it denies a packet only because of them, so the
    /// packet counts for each.
    fn deny_at_the_end(&mut self, table: &TableBuilder<'_>, tier: &EndpointTier) {
        let policies = tier.policies(self.direction);
        if policies.iter().all(|policy| policy.is_staged()) {
            let end = Purpose::EndOfTier(tier.name.clone());
            policies.iter().for_each(|policy| self.count(&policy.key, &end));
        }
        if !self.is_last {
            self.rules.push(Rule::new("no later tier applies", vec![decided(table)]));
        }
    }

    /// Adds a rule that counts all remaining packets for a staged policy.
    fn count(&mut self, key: &ResourceKey, reason: &Purpose) {
        self.rules.push(Rule::new(self.label(key, reason), vec![Expr::Counter]));
    }

    /// `rule` is the index of a rule of the policy, or the purpose of a built-in rule.
    fn label(&self, key: &ResourceKey, rule: &dyn Display) -> RuleLabel {
        let detail = format!("{} {rule}", words::direction(self.direction));
        RuleLabel::Staged { policy: names::staged_label(key), detail }
    }
}

fn item_name((policy, index): RuleOf<'_>) -> String {
    format!("{} rule {index}", words::object(&policy.key))
}

/// Marks a packet as decided.
fn decided(table: &TableBuilder<'_>) -> Expr {
    Expr::set_mark(table.structure.settings.marks.pass)
}
