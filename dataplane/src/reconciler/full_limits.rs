//! Reports the rate limits that have no room for further sources.
//!
//! A rule after each limit records in a small set that a source was not counted. So the node never reads the sources, whose
//! number depends on the traffic.

use std::collections::BTreeSet;

use appliance_resources::host::state::{Gap, GapKind};
use tracing::debug;

use crate::nft::rule_label::words;
use crate::nft::ruleset::SOURCES_MAX;
use crate::nft::{Expr, Nft, RuleLabel, Ruleset};
use crate::reconciler::enforcer::Enforcer;
use crate::report::Reporter;
use crate::rule_renderer::names;

/// Upper limit for the policies in the report, whose size is limited.
const REPORTED_MAX: usize = 16;

pub(super) fn check(ruleset: &Ruleset, enforcer: &mut Enforcer<impl Nft>, reporter: &mut Reporter) {
    let names = ruleset.sets.range(names::FULL_LIMIT.to_owned()..).map(|(name, _)| name.as_str());
    let mut filled = BTreeSet::new();
    for name in names.take_while(|name| name.starts_with(names::FULL_LIMIT)) {
        match enforcer.has_members(name) {
            Ok(has_members) => filled.extend(has_members.then_some(name)),
            Err(error) => return debug!("cannot read whether a limit is full: {error}"),
        }
    }

    let policies = policies_with(ruleset, &filled);
    reporter.full_limits(policies.iter().take(REPORTED_MAX).map(|policy| gap(policy)).collect());
}

/// The policies and profiles whose limits fill these sets.
fn policies_with(ruleset: &Ruleset, sets: &BTreeSet<&str>) -> BTreeSet<String> {
    if sets.is_empty() {
        return BTreeSet::new();
    }
    let rules = ruleset.chains.values().flat_map(|chain| chain.rules.iter());
    rules
        .filter(|rule| rule.exprs.last().and_then(Expr::set).is_some_and(|set| sets.contains(set)))
        .filter_map(|rule| match rule.label().parse() {
            Ok(RuleLabel::FullLimit { policy }) => Some(words::object(&policy)),
            _ => None,
        })
        .collect()
}

fn gap(policy: &str) -> Gap {
    let message = format!(
        "the limit of {policy} is full: it counts {SOURCES_MAX} sources, and does not limit further ones; choose a shorter \
         period, or for IPv6 --per-64"
    );
    Gap::new(GapKind::FullLimit, policy, message)
}
