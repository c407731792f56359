//! Keeps the policy closed while long lists are missing. At boot, the rules are loaded before the members of these lists (`nft::steps`).
//!
//! ```text
//!  meta nfproto @lists_missing tcp dport 443        drop     the wider rule
//!  tcp dport 443 ip saddr @list                     drop     the rule
//! ```
//!
//! The *marker* is a set that has members only during that time. If an incomplete list could make a rule let too much pass, a *wider rule*
//! comes before it, and drops each packet that meets its other conditions. Blocks get none, because it would close the whole host, with
//! its SSH port.

use appliance_resources::Action;

use crate::nft::actual::{Actual, ActualSet};
use crate::nft::{Elements, Expr, Rule, RuleLabel, Set, SetKind};
use crate::policy::desired::{EntityMatch, PolicyRule, SetId};
use crate::rule_renderer::TableBuilder;
use crate::rule_renderer::rule_matches::kernel_rules;

/// The name of the marker.
pub(crate) const MARKER: &str = "lists_missing";

/// Whether a table in the kernel lacks members of its lists.
pub(crate) fn are_missing(table: &Actual) -> bool {
    matches!(table.sets.get(MARKER), Some(ActualSet::Known(marker)) if !marker.elements.is_empty())
}

/// Adds the marker if the table has sets that can be loaded later: those of blocks, and those that selectors share.
pub(super) fn render(table: &mut TableBuilder<'_>) {
    if !table.structure.blocks.is_empty() || !table.structure.shared.is_empty() {
        table.add_set(MARKER, Set::new(SetKind::Families, Elements::new()));
    }
}

/// The kernel rules that must come before those of a policy rule. Most rules need none.
pub(super) fn wider_rules(table: &mut TableBuilder<'_>, rule: &PolicyRule, label: &RuleLabel) -> Vec<Rule> {
    let shared = &table.structure.shared;
    let has_list = |selector: &Option<SetId>| selector.as_ref().is_some_and(|id| shared.contains_key(id));

    let selects_list = has_list(&rule.source.set) || has_list(&rule.destination.set);
    let excludes_list = has_list(&rule.source.not_set) || has_list(&rule.destination.not_set);
    let may_open = match rule.action {
        Action::Deny => selects_list,
        Action::Allow => excludes_list,
        // Either the rest of this tier or the next one can be the stricter one.
        Action::Pass => selects_list || excludes_list,
        Action::Log => false,
    };
    if !may_open {
        return Vec::new();
    }

    let mut wider = rule.clone();
    for EntityMatch { set, not_set, .. } in [&mut wider.source, &mut wider.destination] {
        for selector in [set, not_set].into_iter().filter(|selector| has_list(selector)) {
            *selector = None;
        }
    }

    let mut rules = kernel_rules(table, &wider, label, &[Expr::Counter, Expr::drop()]);
    for rule in &mut rules {
        rule.exprs_mut().insert(0, Expr::NfProtoSet { set: MARKER.to_owned() });
    }
    rules
}
