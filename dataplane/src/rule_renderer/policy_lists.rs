//! The rules that lead a packet through the policies of one tier.
//!
//! Usually each policy has a chain, and the list has a jump to it. A long list is divided (`index`), and shared by all endpoints
//! that have it. In the parts of a very long list, the rules of a short policy replace the jump: for each change, nft reads all chains of the table,
//! and the kernel checks all jumps.

use std::sync::Arc;

use appliance_resources::stage::{OnAllow, OnDeny, StageInfo};
use appliance_resources::{Action, PolicyType};

use crate::nft::{Chain, Rule};
use crate::policy::desired::{PolicyList, Rules};
use crate::rule_renderer::cache::PieceId;
use crate::rule_renderer::index::{self, Item, Place};
use crate::rule_renderer::policy_chains::{self, RuleChain};
use crate::rule_renderer::{Table, names};

/// A policy with more rules keeps its chain, because each list would have a copy of them.
const INLINED_RULES_MAX: usize = 4;

/// A longer name would be cut in the label, which is all that identifies an inlined rule.
const INLINED_NAME_BYTES_MAX: usize = 95;

/// Policies in a stage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct List<'a> {
    direction: PolicyType,
    allow: OnAllow,
    deny: OnDeny,
    list: &'a Arc<PolicyList>,
}

impl<'a> List<'a> {
    pub(super) fn new(list: &'a Arc<PolicyList>, stage: &StageInfo) -> List<'a> {
        List { direction: stage.direction(), allow: stage.allow, deny: stage.deny, list }
    }

    /// The rules for the chain `owner`. In a short list, their labels begin with `label`.
    pub(super) fn render(self, table: &mut Table<'a>, owner: &str, label: &str) -> Vec<Rule> {
        let (policies, sizes) = (&self.list.policies[..], table.options.parts);
        if !sizes.divides(policies.len()) {
            let (label, passing) = (format!("{label}: "), self.first_with_pass(policies));
            return policies
                .iter()
                .enumerate()
                .map(|(at, policy)| self.jump(table, policy, &label, at > passing))
                .collect();
        }
        if let Some((_, rules)) = table.divided.iter().find(|(list, _)| *list == self) {
            return rules.clone();
        }
        let (mut rules, mut is_after_pass, inlines) = (Vec::new(), false, sizes.inlines(policies.len()));
        for section in sizes.sections(policies, |policy| policy.summary.name_hash) {
            let passing = self.first_with_pass(section);
            let id = PieceId::Section {
                owner: owner.to_owned(),
                first: Arc::clone(&section[0].key),
                is_after_pass,
                inlines,
            };
            rules.extend(table.cached(id, section, |table| {
                let item = |policy: &'a Arc<Rules>| Item {
                    name: names::object(&policy.key),
                    conditions: Some(policy.rules(self.direction)),
                };
                index::divide(table, owner, section.iter().map(item).collect(), |table, at, place| {
                    let (policy, may_have_passed) = (&section[at], is_after_pass || at > passing);
                    if inlines && place == Place::Part && !may_have_passed && self.is_short(policy) {
                        return policy_chains::plain(table, &self.chain(table, policy));
                    }
                    vec![self.jump(table, policy, "", may_have_passed)]
                })
            }));
            is_after_pass |= passing < section.len();
        }
        table.divided.push((self, rules.clone()));
        rules
    }

    /// The index of the first policy with a Pass rule; beyond the end if there is none.
    fn first_with_pass(self, policies: &[Arc<Rules>]) -> usize {
        let position = || policies.iter().position(|policy| policy.has_pass(self.direction));
        self.list.has_pass.then(position).flatten().unwrap_or(policies.len())
    }

    /// A Pass rule needs a chain to return from, and all endpoints share the rate of a Log rule.
    fn is_short(self, policy: &Rules) -> bool {
        let rules = policy.rules(self.direction);
        rules.len() <= INLINED_RULES_MAX
            && names::object(&policy.key).len() <= INLINED_NAME_BYTES_MAX
            && rules.iter().all(|rule| matches!(rule.action, Action::Allow | Action::Deny))
    }

    fn jump(self, table: &mut Table<'_>, policy: &Arc<Rules>, label: &str, may_have_passed: bool) -> Rule {
        let mut exprs = table.unless_passed(may_have_passed);
        exprs.push(self.chain(table, policy).jump(table));
        Rule::new(&format!("{label}{}: {}", policy.tier, names::object(&policy.key)), exprs)
    }

    fn chain(self, table: &Table<'_>, policy: &Arc<Rules>) -> RuleChain {
        RuleChain::new(table, policy, self.direction, self.allow, self.deny)
    }
}

/// Adds the chains of the policies and profiles that endpoints jump to.
pub(super) fn add_chains(table: &mut Table<'_>) {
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
