//! Renders the rule that accepts every packet while an operator has disarmed this host (`crate::disarm`). Each stage gets a copy.
//!
//! The rule matches while the set `disarmed` has members. It always exists, so the command needs only to fill the set. The members expire,
//! so the kernel closes the host again without any process.
//!
//! The lookup costs each packet about 1 %, so it comes as late as possible: before the first rule that can deny or change a packet.

use std::collections::BTreeMap;

use crate::nft::{Chain, Expr, Rule, Ruleset, Set, SetKind};
use crate::rule_renderer::names::NAT_PREFIX;

/// The set of the address families whose packets are not filtered.
pub(crate) const DISARMED: &str = "disarmed";

/// Adds the set, which the rules of a trial use too.
pub(super) fn add_set(ruleset: &mut Ruleset) {
    ruleset.sets.insert(DISARMED.to_owned(), Set::timed(SetKind::Families));
}

/// The chains that get the rule: all base chains except those of NAT. A base chain in `selecting` only passes a few packets on to a second
/// chain, and that chain gets the rule in its place.
pub(super) fn chains(ruleset: &Ruleset, selecting: &BTreeMap<&str, &str>) -> Vec<String> {
    let base_chains = ruleset
        .chains
        .iter()
        .filter(|(name, chain)| chain.hook.is_some() && !name.starts_with(NAT_PREFIX))
        .map(|(name, _)| name.as_str());
    base_chains.map(|name| selecting.get(name).copied().unwrap_or(name).to_owned()).collect()
}

/// Adds the rule after the first rules of the chain that only accept known connections.
pub(super) fn add_rule(chain: &mut Chain) {
    let accepts_known = |rule: &&Rule| match &rule.exprs[..] {
        [Expr::Established | Expr::CtState(_), verdict]
        | [Expr::Established, Expr::MarkClear(_), verdict] => *verdict == Expr::accept(),
        _ => false,
    };
    let place = chain.rules.iter().take_while(accepts_known).count();
    chain.rules_mut().insert(place, rule());
}

pub(super) fn rule() -> Rule {
    Rule::new("disarmed", vec![Expr::NfProtoSet { set: DISARMED.to_owned() }, Expr::accept()])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use appliance_resources::expiry::Time;

    use super::*;
    use crate::nft::Verdict;
    use crate::policy::desired::Blocked;
    use crate::rule_renderer::golden_case::{cases, desired, options};
    use crate::rule_renderer::{RenderOptions, render, trial_rules};

    /// Whether a packet in this chain can meet a rule that does more than to accept it, before it meets the rule for disarming.
    fn acts_before_rule(ruleset: &Ruleset, chain: &Chain) -> bool {
        let acts = |expr: &Expr| match expr {
            Expr::Verdict(Verdict::Jump(next) | Verdict::Goto(next)) => {
                acts_before_rule(ruleset, &ruleset.chains[next])
            }
            Expr::Verdict(Verdict::Drop)
            | Expr::Reject
            | Expr::Dispatch { .. }
            | Expr::SetMark { .. }
            | Expr::NoTrack => true,
            _ => false,
        };
        chain.rules.iter().take_while(|other| **other != rule()).flat_map(|rule| &rule.exprs).any(acts)
    }

    #[test]
    fn nothing_denies_a_packet_of_a_disarmed_host() {
        let mut with_blocks = 0;
        for case in cases() {
            let mut desired = desired(&case);
            // No case has a block or a ClusterAccess, and an operator disarms a host after mistakes with those.
            let structure = Arc::make_mut(&mut desired.structure);
            structure.cluster_access = Some(["10.0.0.0/8".parse().unwrap()].into());
            let blocked = [Blocked::Until(Time(1)), Blocked::Timed, Blocked::Always];
            structure.blocks = structure.sets.keys().cloned().zip(blocked).collect();
            with_blocks += usize::from(!structure.blocks.is_empty());
            let stored = render(&desired, &options(&case));
            let trial =
                render(&desired, &RenderOptions { prefix: trial_rules::PREFIX.to_owned(), ..options(&case) });
            for ruleset in [stored, trial] {
                for (name, chain) in ruleset.chains.iter().filter(|(_, chain)| chain.hook.is_some()) {
                    // A disarmed host keeps its NAT.
                    let is_nat = name.trim_start_matches(trial_rules::PREFIX).starts_with(NAT_PREFIX);
                    assert!(is_nat || !acts_before_rule(&ruleset, chain), "{}: {name}", case.display());
                }
            }
        }
        assert!(with_blocks > 0);
    }
}
