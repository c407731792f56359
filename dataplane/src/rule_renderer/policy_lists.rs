//! The rules that lead a packet through the policies of one tier.
//!
//! Usually each policy has a chain, and the list has a jump to it. A long list is divided (`index`), and shared by all endpoints
//! that have it. In a very long list, the rules of a short policy replace the jump: for each change, nft reads all chains of the table,
//! and the kernel checks all jumps.

use std::sync::Arc;

use appliance_resources::stage::{OnAllow, OnDeny, StageInfo};
use appliance_resources::{Action, PolicyType};

use crate::nft::{Expr, Rule};
use crate::policy::desired::{PolicyList, Rules};
use crate::rule_renderer::index::{self, Item};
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
            return self
                .items(table, policies, &format!("{label}: "), false)
                .into_iter()
                .flat_map(|item| item.rules)
                .collect();
        }
        if let Some((_, rules)) = table.divided.iter().find(|(list, _)| *list == self) {
            return rules.clone();
        }
        let (mut rules, mut may_have_passed) = (Vec::new(), false);
        for section in sizes.sections(policies, |policy| policy.summary.name_hash) {
            let name =
                format!("{owner} {} {may_have_passed} {}", section[0].key, sizes.inlines(policies.len()));
            rules.extend(table.cached(name, section, |table| {
                let items = self.items(table, section, "", may_have_passed);
                index::divide(table, owner, items)
            }));
            may_have_passed |=
                self.list.has_pass && section.iter().any(|policy| policy.has_pass(self.direction));
        }
        table.divided.push((self, rules.clone()));
        rules
    }

    fn items(
        self,
        table: &mut Table<'_>,
        policies: &'a [Arc<Rules>],
        label: &str,
        mut may_have_passed: bool,
    ) -> Vec<Item<'a>> {
        let inlines = table.options.parts.inlines(self.list.policies.len());
        let item = |policy: &'a Arc<Rules>| {
            let (name, own) = (names::object(&policy.key), policy.rules(self.direction));
            let chain = RuleChain::new(table, policy, self.direction, self.allow, self.deny);
            // A Pass rule needs a chain to return from, and all endpoints share the rate of a Log rule.
            let is_simple = own.len() <= INLINED_RULES_MAX
                && name.len() <= INLINED_NAME_BYTES_MAX
                && own.iter().all(|rule| matches!(rule.action, Action::Allow | Action::Deny));
            let rules = if inlines && is_simple && !may_have_passed {
                policy_chains::items(table, &chain).into_iter().flat_map(|item| item.rules).collect()
            } else {
                let unless_passed =
                    may_have_passed.then_some(Expr::MarkClear(table.structure.settings.marks.pass));
                let exprs = unless_passed.into_iter().chain([chain.jump(table)]).collect();
                vec![Rule::new(&format!("{label}{}: {name}", policy.tier), exprs)]
            };
            may_have_passed |= policy.has_pass(self.direction);
            Item { name, conditions: Some(own), rules }
        };
        policies.iter().map(item).collect()
    }
}
