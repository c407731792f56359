//! Replaces the statements for which the kernel has no module, so that it accepts the rest of the table.
//!
//! A *stand-in* is such a replacement: for example, `drop` for `reject`, or a counter for `log`.
//!
//! A stand-in never lets a packet pass that the real rule stops or sends elsewhere. Without its translation, a connection would reach
//! a port of the host itself, or leave with a private source, so it is dropped. Each rule keeps its place and its label.

use std::borrow::Cow;

use crate::nft::features::{self, Feature};
use crate::nft::ruleset::{Chain, Expr, Hook, Interim, Rule, Ruleset};

/// The features that have stand-ins.
pub(crate) const REPLACEABLE: [Feature; 8] = [
    features::NAT_CHAIN,
    features::MASQUERADE,
    features::NAT,
    features::REDIRECT,
    features::LIMIT,
    features::REJECT,
    features::LOG,
    features::SAMPLES,
];

/// The table for a kernel that lacks these features.
pub(crate) fn ruleset<'a>(wanted: &'a Ruleset, missing: &[Feature]) -> Cow<'a, Ruleset> {
    if missing.is_empty() {
        return Cow::Borrowed(wanted);
    }

    let mut loadable = wanted.clone();
    for one in loadable.chains.values_mut() {
        *one = chain(one, missing);
    }
    Cow::Owned(loadable)
}

/// The chain for a kernel that lacks these features. It has the same number of rules.
pub(crate) fn chain(wanted: &Chain, missing: &[Feature]) -> Chain {
    let mut chain = wanted.clone();
    if missing.contains(&features::NAT_CHAIN) {
        chain.hook = chain.hook.map(|hook| Hook { is_nat: false, ..hook });
    }

    // The failsafe ports must stay open, so they do without their limits, as in the interim ruleset.
    let skips_limits = wanted.interim == Interim::Last && missing.contains(&features::LIMIT);

    for (index, rule) in wanted.rules.iter().enumerate() {
        let is_last = index + 1 == wanted.rules.len();
        if skips_limits && !is_last {
            *chain.rules_mut()[index].exprs_mut() = vec![Expr::Counter];
        } else if missing.iter().any(|feature| rule_needs(rule, *feature)) {
            *chain.rules_mut()[index].exprs_mut() = stand_in(rule);
        }
    }
    chain
}

/// Whether a kernel without this feature needs a stand-in for some part of the table.
pub(crate) fn ruleset_needs(ruleset: &Ruleset, feature: Feature) -> bool {
    ruleset.chains.values().any(|chain| {
        (feature == features::NAT_CHAIN && chain.hook.is_some_and(|hook| hook.is_nat))
            || chain.rules.iter().any(|rule| rule_needs(rule, feature))
    })
}

/// The same for one rule. A trace has no stand-in, because its user must learn that it cannot work.
pub(crate) fn rule_needs(rule: &Rule, feature: Feature) -> bool {
    let is_limited = || rule.exprs.iter().any(|expr| matches!(expr, Expr::Limit(_)));

    rule.exprs.iter().any(|expr| {
        let needed: &[Feature] = match expr {
            Expr::Masquerade => &[features::NAT_CHAIN, features::MASQUERADE],
            Expr::TranslateDestination { address: None, .. } => &[features::NAT_CHAIN, features::REDIRECT],
            Expr::TranslateDestination { .. } | Expr::TranslateSource(_) => {
                &[features::NAT_CHAIN, features::NAT]
            }
            Expr::OverLimit { .. } => &[features::LIMIT],
            Expr::Reject | Expr::TcpReset => &[features::REJECT],
            Expr::Log(_) if is_limited() => &[features::LOG, features::LIMIT],
            Expr::Log(_) => &[features::LOG],
            Expr::Sample(_) if is_limited() => &[features::SAMPLES, features::LIMIT],
            Expr::Sample(_) => &[features::SAMPLES],
            _ => return false,
        };
        needed.contains(&feature)
    })
}

fn stand_in(rule: &Rule) -> Vec<Expr> {
    let mut exprs = Vec::new();
    for expr in &rule.exprs {
        match expr {
            // A chain of the type `filter` also sees the later packets of a connection.
            Expr::Masquerade | Expr::TranslateDestination { .. } | Expr::TranslateSource(_) => {
                exprs.extend([Expr::FirstPacket, Expr::Counter, Expr::drop()]);
            }
            Expr::Reject | Expr::TcpReset => exprs.push(Expr::drop()),
            Expr::Log(_) | Expr::Sample(_) => exprs.push(Expr::Counter),
            // Each packet counts as one beyond the limit.
            Expr::OverLimit { .. } => {}
            Expr::Limit(_) | Expr::SetLabel(_) => {}
            other => exprs.push(other.clone()),
        }
    }
    exprs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rule_renderer::golden_case::{cases, desired, options};
    use crate::rule_renderer::render;

    #[test]
    fn table_with_stand_ins_does_not_need_the_missing_feature() {
        let mut replaced = Vec::new();
        for case in cases() {
            let wanted = render(&desired(&case), &options(&case));
            for feature in REPLACEABLE.into_iter().filter(|feature| ruleset_needs(&wanted, *feature)) {
                assert!(!ruleset_needs(&ruleset(&wanted, &[feature]), feature), "{}", feature.module);
                replaced.push(feature);
            }
        }
        assert!(replaced.contains(&features::NAT_CHAIN) && replaced.contains(&features::LIMIT));
    }
}
