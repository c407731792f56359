//! A small ruleset that is loaded first if loading the wanted one takes long.
//!
//! After another process deleted the table (`nft flush ruleset`), a large table needs time to load. The interim
//! ruleset keeps the beginning of each chain up to the first rule that needs a large set; there, it drops. So known
//! connections, failsafe ports and small policies work at once, and everything else is denied until the wanted
//! ruleset is loaded. It has no interval set, so one transaction can create and activate it.
//! docs/design/nftables.md 10 has the exceptions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::nft::ruleset::{Chain, Expr, Interim, Rule, Ruleset, Set, SetKind};

/// A ruleset with more rules and set members than this needs an interim one. This number takes 20 to 40 ms to load.
const LARGE: usize = 2_000;
/// Upper limit for the rules of policies in the interim ruleset. They load in less than 30 ms.
const RULES_MAX: usize = 1_000;
/// A chain that does not fit keeps this number of rules, and leaves the room to the chains that they jump to.
const BEGINNING_RULES: usize = 16;
/// Upper limit for the members of a set that a policy uses in the interim ruleset.
const SET_MAX: usize = 256;
/// The same for the few sets of chains with `Interim::Whole`, such as those of blocks. The addresses of the cluster's members have no
/// limit.
const WHOLE_SET_MAX: usize = 4_096;

/// Whether loading `wanted` into an empty table takes long enough for an interim ruleset.
pub fn is_needed(wanted: &Ruleset) -> bool {
    let members: usize = wanted.sets.values().map(|set| set.elements.len()).sum();
    let rules: usize = wanted.chains.values().map(|chain| chain.rules.len()).sum();
    members + rules > LARGE
}

/// The interim ruleset for `wanted`.
pub fn interim_ruleset(wanted: &Ruleset) -> Ruleset {
    let mut interim = Ruleset::new(&wanted.table);

    // The search is breadth-first from the base chains, so the chains that a packet meets first get the room.
    let mut waiting: VecDeque<&str> =
        wanted.chains.iter().filter(|(_, chain)| chain.hook.is_some()).map(|(name, _)| &name[..]).collect();
    let mut seen: BTreeSet<&str> = waiting.iter().copied().collect();
    let mut left = RULES_MAX;
    while let Some(name) = waiting.pop_front() {
        let Some(chain) = wanted.chains.get(name) else { continue };
        let kept = kept(wanted, chain, &mut left);
        for rule in &kept {
            interim.copy_sets(wanted, rule);
            for target in targets(wanted, rule) {
                if seen.insert(target) {
                    waiting.push_back(target);
                }
            }
        }

        let is_cut = matches!(chain.interim, Interim::Beginning | Interim::AtLeast(_))
            && kept.len() < chain.rules.len();
        let rules = kept.into_iter().cloned().chain(is_cut.then(drop_all)).collect();
        interim.chains.insert(name.to_owned(), Chain { rules: Arc::new(rules), ..*chain });
    }
    interim
}

/// The rules of `chain` that the interim ruleset keeps. `left` is the rest of [`RULES_MAX`], which this function reduces.
fn kept<'a>(wanted: &Ruleset, chain: &'a Chain, left: &mut usize) -> Vec<&'a Rule> {
    let has_only_small_sets = |rule: &&Rule| {
        let mut sets = rule.exprs.iter().filter_map(Expr::set);
        sets.all(|name| wanted.sets.get(name).is_some_and(|set| fits(set, chain.interim)))
    };

    // The number of first rules that do not count against `left`.
    let free = match chain.interim {
        Interim::Empty => return Vec::new(),
        Interim::Last => return Vec::from_iter(chain.rules.last()),
        Interim::Whole => return chain.rules.iter().filter(has_only_small_sets).collect(),
        Interim::AtLeast(rules) => rules,
        Interim::Beginning => 0,
    };

    let room = if chain.rules.len() > free + *left { BEGINNING_RULES.min(*left) } else { *left };
    let kept: Vec<&Rule> = chain.rules.iter().take(free + room).take_while(has_only_small_sets).collect();
    *left -= kept.len().saturating_sub(free);
    kept
}

fn drop_all() -> Rule {
    Rule::new("policy is being restored", vec![Expr::Counter, Expr::drop()])
}

/// Whether a chain of this kind may use the set in the interim ruleset.
fn fits(set: &Set, chain: Interim) -> bool {
    match (chain, set.kind) {
        (_, kind) if kind.is_interval() => false,
        (Interim::Whole, SetKind::AddressPorts(_)) => true,
        (Interim::Whole, _) => set.elements.len() <= WHOLE_SET_MAX,
        _ => set.elements.len() <= SET_MAX,
    }
}

/// The chains to which a rule can lead.
fn targets<'a>(wanted: &'a Ruleset, rule: &'a Rule) -> Vec<&'a str> {
    let mut targets = Vec::new();
    for expr in &rule.exprs {
        match expr {
            Expr::Verdict(verdict) => targets.extend(verdict.target()),
            Expr::Dispatch { map, .. } => {
                let verdicts = wanted.maps.get(map).into_iter().flat_map(|map| map.values());
                targets.extend(verdicts.filter_map(|verdict| verdict.target()));
            }
            _ => {}
        }
    }
    targets
}

impl Ruleset {
    /// Copies the sets and maps that `rule` uses.
    fn copy_sets(&mut self, wanted: &Ruleset, rule: &Rule) {
        for expr in &rule.exprs {
            if let Some((name, set)) = expr.set().and_then(|name| wanted.sets.get_key_value(name)) {
                self.sets.insert(name.clone(), set.clone());
            }
            if let Expr::Dispatch { map, .. } = expr {
                self.maps.insert(map.clone(), wanted.maps.get(map).cloned().unwrap_or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::ruleset::{CtState, Element, Elements, Family, Hook, HookPoint, Op, Side, Verdict};
    use crate::nft::script::ruleset;
    use crate::rule_renderer::golden_case::without_fingerprint;

    fn rule(exprs: Vec<Expr>) -> Rule {
        Rule::new("", exprs)
    }

    fn in_set(set: &str) -> Expr {
        Expr::AddressSet { side: Side::Source, op: Op::Eq, family: Family::V4, set: set.to_owned() }
    }

    #[test]
    fn chains_drop_at_the_first_rule_with_a_large_set() {
        let mut wanted = Ruleset::new("t");
        let net: Elements = [Element::Net("10.0.0.0/8".parse().unwrap())].into_iter().collect();
        wanted.sets.insert("nets".into(), Set::new(SetKind::Nets(Family::V4), net));
        let failsafes: Elements = [Element::ProtocolPort { protocol: 6, port: 22 }].into_iter().collect();
        wanted.sets.insert("fs".into(), Set::new(SetKind::ProtocolPorts, failsafes));
        let elements = [("eth0".to_owned(), Verdict::Goto("ep".into()))].into();
        wanted.maps.insert("in".into(), elements);
        let hook = Hook::filter(HookPoint::Input, -5);
        let dispatch = Expr::Dispatch { side: Side::Source, map: "in".into() };
        let established = rule(vec![Expr::CtState(vec![CtState::Established]), Expr::accept()]);
        wanted.chains.insert("input".into(), Chain::base(hook, vec![established, rule(vec![dispatch])]));
        let failsafe = Expr::ProtocolPortSet { side: Side::Destination, set: "fs".into() };
        let endpoint = vec![
            rule(vec![failsafe, Expr::accept()]),
            rule(vec![Expr::jump("p1")]),
            rule(vec![Expr::jump("p2")]),
        ];
        wanted.chains.insert("ep".into(), Chain::new(endpoint));
        let first = vec![rule(vec![Expr::NfProto(Family::V6), Expr::accept()])];
        wanted.chains.insert("p1".into(), Chain::new(first));
        let second = vec![rule(vec![in_set("nets"), Expr::drop()]), rule(vec![Expr::accept()])];
        wanted.chains.insert("p2".into(), Chain::new(second));
        wanted.chains.insert("unreached".into(), Chain::default());
        let text = "table inet t {
  set fs {
    type inet_proto . inet_service
    elements = { 6 . 22 }
  }

  map in {
    type ifname : verdict
    elements = { \"eth0\" : goto ep }
  }

  chain ep {
    meta l4proto . th dport @fs accept
    jump p1
    jump p2
  }

  chain input {
    type filter hook input priority -5; policy accept;
    ct state established accept
    iifname vmap @in
  }

  chain p1 {
    meta nfproto ipv6 accept
  }

  chain p2 {
    counter drop comment \"policy is being restored\"
  }
}";
        let script = ruleset(&interim_ruleset(&wanted));
        assert_eq!(script.lines().map(without_fingerprint).collect::<Vec<_>>().join("\n"), text);
    }

    #[test]
    fn interim_ruleset_of_many_endpoints_is_small() {
        let mut wanted = Ruleset::new("t");
        let hook = Hook::filter(HookPoint::Input, -5);
        let jumps = (0..300).map(|number| rule(vec![Expr::jump(format!("c{number}"))])).collect();
        wanted.chains.insert("input".into(), Chain::base(hook, jumps));
        for number in 0..300 {
            wanted.chains.insert(format!("c{number}"), Chain::new(vec![rule(vec![Expr::accept()]); 10]));
        }
        let interim = interim_ruleset(&wanted);
        assert_eq!(interim.chains.len(), 301, "every chain that is jumped to exists");
        let rules: usize = interim.chains.values().map(|chain| chain.rules.len()).sum();
        assert!(is_needed(&wanted));
        assert_eq!(rules, 300 + RULES_MAX + 200, "the jumps, 100 whole chains, and a drop in each other one");
    }
}
