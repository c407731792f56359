//! Puts the rules of a trial beside those of the stored policy.
//!
//! ```text
//!  input ──► meta nfproto @trial goto trial/input ──► the trial's chains
//!    │ the set is empty
//!    ▼
//!  the rules of the stored policy
//! ```
//!
//! Every base chain begins with such a rule, the *switch*. The members of the set expire, so the kernel returns to the stored policy
//! without any process. Each of the two rulesets clears and reads the packet marks only in its own stages. A packet
//! that is between two stages at the moment of a switch can meet both, as with every other change of policy.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::compact::CollectMap;

use crate::nft::actual::Actual;
use crate::nft::{Chain, Element, Elements, Expr, Family, Hook, Rule, Ruleset, Set, SetKind};
use crate::policy::Settings;
use crate::rule_renderer::{disarm_rules, names};

/// The set of the address families whose packets meet the trial.
pub(crate) const SWITCH: &str = "trial";
/// The beginning of the names of the trial's chains, maps and sets.
pub(crate) const PREFIX: &str = "trial/";

/// The members of the switch during a trial.
pub(crate) fn all_packets() -> Elements {
    Family::ALL.map(Element::Family).into_iter().collect()
}

/// Why the kernel cannot return from `trial` to `stored` by itself. `None` if it can.
pub(crate) fn obstacle(stored: &Settings, trial: &Settings) -> Option<String> {
    let reason = "the trial changes chainInsertMode of FelixConfiguration, and the kernel cannot change the order of firewalls \
                  back by itself; change this setting without a trial, as one of the exemptUsers if trials are required";
    (stored.append != trial.append).then(|| reason.to_owned())
}

/// One table with both rulesets. All names in `trial` begin with [`PREFIX`].
///
/// Lists of networks can be large, so the trial uses the set of `stored` if that has one with the same name. `own` names the
/// exceptions, of which the trial keeps its own copy.
pub(crate) fn beside(stored: &Ruleset, trial: &Ruleset, own: &BTreeSet<String>) -> Ruleset {
    let mut both = stored.clone();
    both.sets.insert(SWITCH.to_owned(), Set::timed(SetKind::Families));

    let is_common = |name: &str| {
        let stored_name = name.trim_start_matches(PREFIX);
        names::is_network_list(stored_name) && stored.sets.contains_key(stored_name) && !own.contains(name)
    };
    both.sets.extend(trial.sets.clone().into_iter().filter(|(name, _)| !is_common(name)));
    both.maps.extend(trial.maps.clone());
    both.unions.extend(trial.unions.clone());

    for (name, chain) in &trial.chains {
        let mut rules = chain.rules.to_vec();
        let used = rules.iter_mut().flat_map(Rule::exprs_mut).filter_map(Expr::used_name);
        // Without the prefix, the rule uses the set of the stored policy.
        for set in used.filter(|set| is_common(set)) {
            set.replace_range(..PREFIX.len(), "");
        }
        both.chains.insert(name.clone(), Chain::new(rules).with_interim(chain.interim));
    }

    // Each stage that either ruleset has gets a base chain with the switch. The trial's own base chains have become regular chains.
    let hooks = |ruleset: &Ruleset, prefix: &str| -> BTreeMap<String, Hook> {
        let hook =
            |(name, chain): (&String, &Chain)| Some((name.strip_prefix(prefix)?.to_owned(), chain.hook?));
        ruleset.chains.iter().filter_map(hook).collect_map()
    };
    let mut all_hooks = hooks(trial, PREFIX);
    all_hooks.extend(hooks(stored, ""));
    for (stage, hook) in all_hooks {
        // A stage that the trial does not have lets its packets pass.
        both.chains.entry(format!("{PREFIX}{stage}")).or_default();
        let switch = switch(&stage);
        let chain = both.chains.entry(stage).or_insert_with(|| Chain::base(hook, Vec::new()));
        chain.rules_mut().insert(0, switch);
    }
    both
}

/// The lists of networks in `trial` that `stored` does not have with the same members.
pub(crate) fn own_lists<'a>(stored: &'a Ruleset, trial: &'a Ruleset) -> impl Iterator<Item = String> {
    let differs = |(name, set): &(&String, &Set)| {
        let name = name.trim_start_matches(PREFIX);
        names::is_network_list(name) && stored.sets.get(name) != Some(set)
    };
    trial.sets.iter().filter(differs).map(|(name, _)| name.clone())
}

/// The rule of each base chain that leads to the trial.
fn switch(stage: &str) -> Rule {
    Rule::new(
        "trial",
        vec![Expr::NfProtoSet { set: SWITCH.to_owned() }, Expr::goto(format!("{PREFIX}{stage}"))],
    )
}

/// Removes the rules of a trial from a listed table, so that the stored policy remains.
pub(crate) fn remove(table: &mut Actual) {
    if !table.sets.contains_key(SWITCH) {
        return;
    }
    table.sets.retain(|name, _| name != SWITCH && !name.starts_with(PREFIX));
    table.maps.retain(|name, _| !name.starts_with(PREFIX));

    // Each base chain loses its switch, and the chains that exist only for the trial are removed.
    table.chains.retain(|name, chain| {
        // The switch is the first rule, but a saved ruleset can have the rule for disarming before it.
        let place = usize::from(chain.rules.first().is_some_and(|first| first.is(&disarm_rules::rule())));
        let has_switch = chain.rules.get(place).is_some_and(|found| found.is(&switch(name)));
        if has_switch {
            chain.rules.remove(place);
        }

        // Only the trial has this stage.
        let is_unused = has_switch && chain.rules.len() == place;
        !is_unused && !name.starts_with(PREFIX)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::{Operation, script};
    use crate::rule_renderer::golden_case::{cases, desired, options, without_fingerprint};
    use crate::rule_renderer::{RenderOptions, disarm_rules, render};

    /// The rulesets of two cases of `testdata/` in one table.
    fn rulesets(stored: &str, trial: &str) -> (Ruleset, Ruleset) {
        let ruleset = |name: &str, prefix: &str| {
            let case = cases().into_iter().find(|case| case.ends_with(name)).expect("a case");
            render(&desired(&case), &RenderOptions { prefix: prefix.to_owned(), ..options(&case) })
        };
        let stored = ruleset(stored, "");
        let both = beside(&stored, &ruleset(trial, PREFIX), &BTreeSet::new());
        (stored, both)
    }

    fn rules(ruleset: &Ruleset, chain: &str) -> Vec<String> {
        let only = Ruleset {
            chains: [(chain.to_owned(), ruleset.chains[chain].clone())].into(),
            ..Ruleset::new("t")
        };
        script::ruleset(&only).lines().map(|line| without_fingerprint(line).trim().to_owned()).collect()
    }

    #[test]
    fn every_base_chain_begins_with_the_switch() {
        let (stored, both) = rulesets("bare-endpoint", "early-policy");
        let hooked = both.chains.iter().filter(|(_, chain)| chain.hook.is_some());
        for (stage, chain) in hooked {
            assert_eq!(chain.rules[0], switch(stage));
            assert!(both.chains.contains_key(&format!("{PREFIX}{stage}")), "{stage}");
            let rest = stored.chains.get(stage).map_or(&[][..], |chain| &chain.rules[..]);
            assert_eq!(&chain.rules[1..], rest, "{stage}");
        }
        assert!(!stored.chains.contains_key("pre-dnat"), "only the trial has this stage");
        assert_eq!(
            rules(&both, "pre-dnat")[2..4],
            [
                "type filter hook prerouting priority -155; policy accept;",
                "meta nfproto @trial goto trial/pre-dnat comment \"trial\""
            ]
        );
    }

    #[test]
    fn stage_that_only_the_stored_policy_has_is_empty_in_the_trial() {
        let (_, both) = rulesets("early-policy", "bare-endpoint");
        assert_eq!(both.chains["trial/pre-dnat"], Chain::default());
    }

    #[test]
    fn trial_of_release_2154495_is_removed_behind_the_rule_for_disarming() {
        let (stored, mut both) = rulesets("bare-endpoint", "early-policy");
        both.chains.get_mut("pre-dnat").unwrap().rules_mut().insert(0, disarm_rules::rule());

        let mut listed = Actual::committed(&both);
        remove(&mut listed);
        assert_eq!(listed, Actual::committed(&stored));
    }

    #[test]
    fn stored_policy_remains_after_the_trial_is_removed() {
        for (stored, trial) in [("bare-endpoint", "early-policy"), ("early-policy", "nothing")] {
            let (stored, both) = rulesets(stored, trial);
            let mut listed = Actual::committed(&both);
            remove(&mut listed);
            assert_eq!(listed, Actual::committed(&stored));
            let (name, first) = stored.chains.iter().next().expect("a chain");
            let foreign = Operation::AddRule { chain: name.clone(), rule: first.rules[0].clone() };
            listed.replay(&[foreign]);
            remove(&mut listed);
            assert_ne!(listed, Actual::committed(&stored), "other changes are kept");
        }
    }
}
