//! Handles the tables and connections that a released version has left in the kernel.

use crate::nft::Expr;
use crate::nft::actual::ActualChain;
use crate::rule_renderer::disarm_rules;

/// The position in a base chain at which the rule that leads to a trial can be. It is the first rule, except in a table of the release
/// 2154495. That release puts the rule for disarming before it, also in a stage that only the trial has.
pub(super) fn position_of_trial_switch(chain: &ActualChain) -> usize {
    usize::from(chain.rules.first().is_some_and(|first| first.is(&disarm_rules::rule())))
}

/// Matches the `known` connections that the NAT of version 0.5.0 has admitted. They lack our conntrack label, so this matches each
/// translated connection.
pub(super) fn unlabelled_nat_connections(known: Expr) -> Vec<Expr> {
    vec![known, Expr::Translated]
}
