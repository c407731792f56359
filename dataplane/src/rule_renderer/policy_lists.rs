//! The rules that lead a packet through the policies of one tier.
//!
//! Usually each policy has a chain, and the list has a jump to it. A long list is divided (`index`), and shared by all endpoints
//! that have it. On a host with very many policies, a short policy is *inlined*: a part has its rules in place of the jump. That makes
//! changes faster, because for each of them nft reads all chains of the table, and the kernel checks all jumps.
//!
//! A long list is cut into *sections* of about 400 policies, and these into *parts*: chains that a packet skips if it cannot match them.

use std::sync::Arc;

use appliance_resources::Action;
use appliance_resources::packet::stage::StageInfo;

use crate::nft::rule_label::words;
use crate::nft::{Chain, Purpose, Rule, RuleLabel};
use crate::policy::desired::{PolicyList, Rules};
use crate::rule_renderer::cache::PieceId;
use crate::rule_renderer::index::{self, Item, ItemPlace, ListUse, PartNames};
use crate::rule_renderer::policy_chains::{self, RuleChain};
use crate::rule_renderer::sections::Owner;
use crate::rule_renderer::{TableBuilder, names};

/// Upper limit for the rules of an inlined policy, because each list has its own copy of them.
const INLINED_RULES_MAX: usize = 4;

/// Upper limit for the name of an inlined policy. Only the label identifies its rules, and a longer name would be cut there.
const INLINED_NAME_BYTES_MAX: usize = 95;

/// The policies of a tier in a stage. There is at least one.
#[derive(Clone, Copy)]
pub(super) struct List<'a> {
    pub(super) tier: &'a str,
    pub(super) policies: &'a PolicyList,
    pub(super) stage: &'a StageInfo,
}

impl List<'_> {
    /// The rules for the chain `endpoint`. In a short list, they belong to the endpoint, and `label` makes their labels.
    pub(super) fn render(
        self,
        table: &mut TableBuilder<'_>,
        endpoint: &str,
        label: &dyn Fn(Purpose) -> RuleLabel,
    ) -> Vec<Rule> {
        let List { tier, policies, stage } = self;
        let sizes = table.options.parts;
        if !sizes.divides(policies.len()) {
            let mut rules = Vec::new();
            let mut may_have_passed = false;
            for policy in policies.iter() {
                let jump = self.jump(table, policy, label);
                rules.push(if may_have_passed { unless_passed(table, jump) } else { jump });
                may_have_passed |= policy.has_pass(stage.direction());
            }
            return rules;
        }

        let inlines = sizes.inlines(table.structure.policies.len());
        let list_use =
            ListUse::Enforce { direction: stage.direction(), allow: stage.allow, deny: stage.deny, inlines };
        let owner = Owner { tier: names::tier(tier, stage.name), endpoint };
        let rules = table.in_sections(policies, &list_use, &owner, |table, names, section| {
            self.section(table, names, section, inlines)
        });
        if !policies.has_pass(stage.direction()) {
            return rules;
        }

        // After a Pass, the chain of the endpoint must not return, but continue with the next tier.
        let ended = index::return_if_ended(table);
        rules.into_iter().filter(|rule| *rule != ended).map(|jump| unless_passed(table, jump)).collect()
    }

    /// The rules for one section of a long list.
    fn section(
        self,
        table: &mut TableBuilder<'_>,
        names: PartNames<'_>,
        section: &[Arc<Rules>],
        inlines: bool,
    ) -> Vec<Rule> {
        let direction = self.stage.direction();
        let items = section.iter().map(|policy| Item {
            name: words::object(&policy.key),
            conditions: Some(policy.rules(direction)),
            may_end: policy.has_pass(direction),
        });

        index::divide(table, names, items.collect(), |table, at, place| {
            let policy = &section[at];
            if inlines && place == ItemPlace::Part && self.can_inline(policy) {
                return policy_chains::plain(table, &self.chain(table, policy));
            }
            let ended = policy.has_pass(direction).then(|| index::return_if_ended(table));
            [self.jump(table, policy, &RuleLabel::Plain)].into_iter().chain(ended).collect()
        })
    }

    /// Whether a policy can be inlined. One with a Log rule cannot, because all endpoints share the rate limit of that rule.
    fn can_inline(self, policy: &Rules) -> bool {
        let rules = policy.rules(self.stage.direction());
        rules.len() <= INLINED_RULES_MAX
            && words::object(&policy.key).len() <= INLINED_NAME_BYTES_MAX
            && rules.iter().all(|rule| rule.action != Action::Log)
    }

    fn jump(
        self,
        table: &mut TableBuilder<'_>,
        policy: &Arc<Rules>,
        label: &dyn Fn(Purpose) -> RuleLabel,
    ) -> Rule {
        let jump = self.chain(table, policy).jump(table);
        Rule::new(label(format!("{}: {}", policy.tier, words::object(&policy.key)).into()), vec![jump])
    }

    fn chain(self, table: &TableBuilder<'_>, policy: &Arc<Rules>) -> RuleChain {
        RuleChain::new(table, policy, self.stage.direction(), self.stage.allow, self.stage.deny)
    }
}

/// Adds the condition that no Pass rule has ended the tier.
fn unless_passed(table: &TableBuilder<'_>, mut rule: Rule) -> Rule {
    let may_have_passed = true;
    rule.exprs_mut().splice(..0, table.unless_passed(may_have_passed));
    rule
}

/// Adds the chains of the policies and profiles that endpoints jump to.
pub(super) fn add_chains(table: &mut TableBuilder<'_>) {
    for (name, chain) in std::mem::take(&mut table.used) {
        table.cached(
            PieceId::Chain { name: name.clone(), allow: chain.allow },
            std::slice::from_ref(&chain.rules),
            |table| {
                let rules = policy_chains::divided(table, &chain);
                table.add_chain(name, Chain::new(rules));
                Vec::new()
            },
        );
    }
}
