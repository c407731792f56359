//! Renders a rule with lists of alternatives, such as interfaces or port ranges, so that its cost is the sum of their lengths.
//!
//! Short lists get a kernel rule for each combination: two interfaces and three port ranges become six rules. Otherwise each list gets
//! a chain, which all rules with this list share. As in `shared_lookups`, the Pass bit carries the result: the chain clears it unless
//! an alternative matches.
//!
//! ```text
//!  tcp dport 80                   set the bit, jump any/…  ──►  iifname "eth0"   return
//!  tcp dport 80 the bit is set    clear the bit, accept         iifname "wg*"    return
//!  tcp dport 80                   clear the bit                                  clear the bit
//! ```
//!
//! A set cannot replace the chain: the oldest supported nft has no prefixes of interfaces in sets, and a named port is a set itself.

use crate::nft::{Chain, Expr, Interim, Rule, RuleLabel, Side};
use crate::rule_renderer::shared_lookups::{Combinations, SetLookup};
use crate::rule_renderer::{TableBuilder, names};

/// Up to this number, each combination has a kernel rule.
const COMBINATIONS_MAX: usize = 8;

/// The kernel accepts 128 expressions in a rule, and an excluded port needs up to four.
const EXCLUSIONS_PER_RULE_MAX: usize = 8;

/// The conditions of one rule. A packet must meet all of them.
#[derive(Clone, Default)]
pub(super) struct Conditions {
    /// In each list, one alternative must match. An empty list is no condition.
    pub(super) interfaces: Vec<Vec<Expr>>,
    /// The matches that come first in each kernel rule because they are cheap, such as those of the family and the protocol.
    pub(super) head: Vec<Expr>,
    /// The matches for `notPorts`. A packet must meet each of them.
    pub(super) excluded_ports: Vec<Expr>,
    /// Lists like those of `interfaces`.
    pub(super) ports: Vec<Vec<Expr>>,
    /// The remaining matches, which come last.
    pub(super) tail: Vec<Expr>,
    /// The conditions on an address that need several sets.
    pub(super) lookups: Vec<SetLookup>,
}

impl Conditions {
    /// The kernel rules that run `action` for the matching packets. Adds the chains of long lists to the table.
    pub(super) fn rules(
        mut self,
        table: &mut TableBuilder<'_>,
        label: &RuleLabel,
        action: &[Expr],
    ) -> Vec<Rule> {
        let checks = self.move_long_lists(table);

        // The head also becomes the guard, which each rule that changes the Pass bit repeats. It must have the same result in all of
        // these rules, or the bit could stay set. The members of a set can change between two rules, so the guard uses no set, as a
        // named port or a timer would.
        for excluded in self.excluded_ports {
            let matches = if excluded.set().is_some() { &mut self.tail } else { &mut self.head };
            matches.push(excluded);
        }

        let mut matches = Vec::new();
        for interfaces in combinations(&self.interfaces) {
            for ports in combinations(&self.ports) {
                matches.push([&interfaces[..], &self.head, &ports, &self.tail].concat());
            }
        }

        let only_ports = self.ports.into_iter().filter(|list| list.len() == 1).flatten();
        let mut guard = self.head;
        guard.extend(only_ports);
        guard.retain(|condition| condition.set().is_none());

        let combinations = Combinations { label, guard, matches, action };
        combinations.with_lookups(&self.lookups, &checks, table.structure.settings.marks.pass)
    }

    /// Moves the lists that are too long for the rule itself into chains, and returns the jumps to them.
    fn move_long_lists(&mut self, table: &mut TableBuilder<'_>) -> Vec<Expr> {
        let mut checks = Vec::new();

        let lists =
            Vec::from_iter(self.interfaces.iter_mut().chain(&mut self.ports).filter(|list| list.len() > 1));
        if lists.iter().map(|list| list.len()).product::<usize>() > COMBINATIONS_MAX {
            for list in lists {
                checks.push(add_check(table, list.drain(..).map(|one| vec![one])));
            }
        }

        if self.excluded_ports.len() > EXCLUSIONS_PER_RULE_MAX {
            for excluded in std::mem::take(&mut self.excluded_ports).chunks(EXCLUSIONS_PER_RULE_MAX) {
                checks.push(add_check(table, [excluded.to_vec()]));
            }
        }
        checks
    }
}

/// The alternatives for these patterns of interfaces.
pub(super) fn interfaces(side: Side, patterns: &[String]) -> Vec<Expr> {
    patterns.iter().map(|pattern| Expr::interfaces(side, pattern)).collect()
}

/// Each way to choose one match from each list that is not empty.
fn combinations(lists: &[Vec<Expr>]) -> Vec<Vec<Expr>> {
    let mut all = vec![Vec::new()];
    for list in lists.iter().filter(|list| !list.is_empty()) {
        for chosen in std::mem::take(&mut all) {
            all.extend(list.iter().map(|next| chosen.iter().chain([next]).cloned().collect()));
        }
    }
    all
}

/// Adds a chain that clears the bit unless one of the alternatives matches, and returns the jump to it.
fn add_check(table: &mut TableBuilder<'_>, alternatives: impl IntoIterator<Item = Vec<Expr>>) -> Expr {
    let keep_bit =
        |matches: Vec<Expr>| Rule::new(RuleLabel::Lookup(None), [matches, vec![Expr::ret()]].concat());
    let mut rules = Vec::from_iter(alternatives.into_iter().map(keep_bit));
    rules.push(Rule::new(
        RuleLabel::Lookup(None),
        vec![Expr::clear_mark(table.structure.settings.marks.pass)],
    ));

    let name = names::alternatives(&rules);
    table.add_chain(&name, Chain::new(rules).with_interim(Interim::Whole));
    Expr::jump(name)
}
