//! Matches selectors whose addresses are in several kernel sets, because large network sets are shared.
//!
//! A kernel rule cannot match "in one of these sets". So rules before it collect the result in one bit of the packet mark:
//!
//! ```text
//!  tcp dport 80                                  clear the bit
//!  tcp dport 80 ip saddr @own                    set the bit       one rule for each set of the first selector
//!  tcp dport 80 ip saddr @shared                 set the bit
//!  tcp dport 80 the bit is set                   jump to a check   one rule for each check, if there are any
//!  tcp dport 80 ip daddr != @own != @shared      clear the bit     the selector of the other side
//!  tcp dport 80 the bit is set                   clear the bit, drop
//!  tcp dport 80                                  clear the bit
//! ```
//!
//! A *check* is a chain for a further condition. It clears the bit unless the packet matches.
//!
//! The operator may grant only three bits of the mark, so these rules borrow the Pass bit. It is free while the rules of a policy run.

use crate::nft::{Expr, Family, Op, Rule, RuleLabel, Side};

/// Sets in one kernel rule. The kernel accepts 128 expressions, and a lookup has two. For more sets, all rules are repeated.
const SETS_PER_RULE_MAX: usize = 32;

/// A condition on an address: it is in one of the sets, or in none.
#[derive(Clone)]
pub(super) struct SetLookup {
    pub(super) side: Side,
    pub(super) op: Op,
    pub(super) family: Family,
    pub(super) sets: Vec<String>,
}

/// The kernel rules of one policy rule in one family, without the conditions that need several sets.
pub(super) struct Combinations<'a> {
    pub(super) label: &'a RuleLabel,
    /// Cheap matches that all alternatives have, such as `tcp dport 80` above. Each rule that changes the bit begins with them, so
    /// other packets need no lookup.
    pub(super) guard: Vec<Expr>,
    /// The complete matches of each alternative.
    pub(super) matches: Vec<Vec<Expr>>,
    pub(super) action: &'a [Expr],
}

impl SetLookup {
    /// The match for one of the sets.
    pub(super) fn expr(&self, op: Op, set: &str) -> Expr {
        Expr::AddressSet { side: self.side, op, family: self.family, set: set.to_owned() }
    }
}

impl Combinations<'_> {
    /// The rules that also check `lookups`, of which there is at most one for each side. `checks` are jumps to chains that clear the
    /// bit unless the packet matches.
    pub(super) fn with_lookups(&self, lookups: &[SetLookup], checks: &[Expr], bit: u32) -> Vec<Rule> {
        if lookups.is_empty() && checks.is_empty() {
            return self.deciding(&[]);
        }

        let (set_bit, clear_bit) = (Expr::set_mark(bit), Expr::clear_mark(bit));
        let (required, excluded): (Vec<&SetLookup>, Vec<&SetLookup>) =
            lookups.iter().partition(|lookup| lookup.op == Op::Eq);
        let each_set = |lookup: &SetLookup, change: &Expr| -> Vec<Rule> {
            lookup.sets.iter().map(|name| self.changing([lookup.expr(Op::Eq, name)], change)).collect()
        };

        // The first condition sets the bit. Each further one can only clear it.
        let mut checks = checks.iter();
        let mut first = match required.first() {
            Some(lookup) => [vec![self.changing([], &clear_bit)], each_set(lookup, &set_bit)].concat(),
            None => match checks.next() {
                Some(check) => vec![self.changing([set_bit], check)],
                None => vec![self.changing([], &set_bit)],
            },
        };
        first.extend(checks.map(|check| self.changing([Expr::MarkSet(bit)], check)));
        first.extend(excluded.iter().flat_map(|lookup| each_set(lookup, &clear_bit)));

        // A second required lookup clears the bit if the address is in none of its sets. If these do not fit into one rule, all rules are
        // repeated for each chunk of them. Each repetition computes the bit anew, so the action runs if any chunk has the address.
        let deciding = self.deciding(&[Expr::MarkSet(bit), clear_bit.clone()]);
        let mut rules = match required.get(1) {
            None => [first, deciding].concat(),
            Some(second) => {
                let with_sets = |sets: &[String]| {
                    let in_none =
                        self.changing(sets.iter().map(|name| second.expr(Op::NotEq, name)), &clear_bit);
                    [first.clone(), vec![in_none], deciding.clone()].concat()
                };
                second.sets.chunks(SETS_PER_RULE_MAX).flat_map(with_sets).collect()
            }
        };
        rules.push(self.changing([], &clear_bit));
        rules
    }

    /// The rules that run the action, one for each alternative.
    fn deciding(&self, before_action: &[Expr]) -> Vec<Rule> {
        let rule = |matches: &Vec<Expr>| {
            Rule::new(self.label.clone(), [matches, before_action, self.action].concat())
        };
        self.matches.iter().map(rule).collect()
    }

    /// A rule that only changes the bit, directly or through a jump.
    fn changing(&self, matches: impl IntoIterator<Item = Expr>, change: &Expr) -> Rule {
        let exprs = self.guard.iter().cloned().chain(matches).chain([change.clone()]);
        Rule::new(RuleLabel::Lookup(Some(Box::new(self.label.clone()))), exprs.collect())
    }
}
