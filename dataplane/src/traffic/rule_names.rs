//! Finds the tier, the policy and the rule for the label of a rule in the kernel.

use std::sync::{Arc, OnceLock};

use appliance_resources::packet::live_trace::Step;
use appliance_resources::protection::Outgoing;
use appliance_resources::{Action, Kind, PolicyType, ResourceKey};

use crate::live_trace::steps::built_in;
use crate::nft::netlink::counters::Count;
use crate::nft::{Purpose, RuleLabel};
use crate::policy::Structure;
use crate::policy::desired::Rules;
use crate::rule_renderer::{samples, trial_rules};

/// The policies in the kernel.
#[derive(Clone, Debug, Default)]
pub struct RuleNames {
    /// The policy of the trial, if there is one, and then the stored policy.
    structures: Vec<Arc<Structure>>,
    /// The policies and profiles of each structure, sorted by key. They are sorted at their first use.
    sorted: Arc<OnceLock<Vec<Vec<Arc<Rules>>>>>,
}

impl RuleNames {
    pub(crate) fn update(&mut self, stored: &Arc<Structure>, trial: Option<&Arc<Structure>>) {
        let structures: Vec<_> = trial.into_iter().chain([stored]).cloned().collect();
        if structures != self.structures {
            *self = RuleNames { structures, sorted: Arc::default() };
        }
    }

    /// Whether an endpoint is observed in any direction, or has staged policies.
    pub fn has_preview(&self) -> bool {
        if self.structures.iter().any(|structure| structure.outgoing() == Outgoing::Observed) {
            return true;
        }

        let mut endpoints = self.structures.iter().flat_map(|structure| structure.endpoints.values());
        endpoints.any(|endpoint| {
            endpoint.is_observed || !endpoint.staged.is_empty() || !endpoint.replacing.is_empty()
        })
    }

    /// Whether any endpoint is on this host.
    pub fn has_endpoints(&self) -> bool {
        self.structures.iter().any(|structure| !structure.endpoints.is_empty())
    }

    /// Whether this host has a port forward, or masquerades.
    pub fn has_nat(&self) -> bool {
        self.structures.iter().any(|structure| !structure.nat.is_empty())
    }

    /// Whether any rule applies to this host.
    pub fn has_rules(&self) -> bool {
        self.has_endpoints() || self.has_nat()
    }

    /// Whether this policy or profile is in the kernel.
    pub fn has(&self, key: &ResourceKey) -> bool {
        self.sorted().iter().any(|all| all.binary_search_by(|rules| (*rules.key).cmp(key)).is_ok())
    }

    /// What a rule with a counter does, as a step of a trace. `None` if it decides nothing. A policy that is gone has no tier
    /// and no action.
    pub fn step(&self, count: &Count) -> Option<Step> {
        let Ok(label) = count.label.parse();
        let (direction, index, key) = match label {
            RuleLabel::Policy { direction, index, policy } => (direction, index, policy),
            RuleLabel::Staged { .. } | RuleLabel::Plain(Purpose::AllDenied) => return None,
            other => return Some(Step { action: Some(Action::Deny), ..built_in(&other) }),
        };

        // A rule of the stored policy is not looked up in the trial.
        let skipped = if count.is_of_trial() { 0 } else { self.structures.len().saturating_sub(1) };
        let found = self.sorted().iter().skip(skipped).find_map(|all| {
            // The label of a long name is cut, so the policy can be the next one.
            let rules = all.get(all.partition_point(|rules| *rules.key < key))?;
            let has_rule = index < rules.rules(direction).len();
            (has_rule && stored_label(&rules.key, direction, index) == count.label).then_some(rules)
        });

        let key = found.map_or(&key, |rules| &rules.key);
        Some(Step {
            tier: found.filter(|_| key.kind != Kind::Profile).map(|rules| rules.tier.clone()),
            policy: Some(key.into()),
            rule: Some(index + 1),
            action: found.map(|rules| rules.rules(direction)[index].action),
            ..Step::default()
        })
    }

    fn sorted(&self) -> &[Vec<Arc<Rules>>] {
        let sorted = |structure: &Arc<Structure>| {
            let mut rules: Vec<_> = structure.rules().cloned().collect();
            rules.sort_unstable_by(|left, right| left.key.cmp(&right.key));
            rules
        };
        self.sorted.get_or_init(|| self.structures.iter().map(sorted).collect())
    }
}

impl Count {
    /// The number by which samples name the rules with this label.
    pub fn id(&self) -> u32 {
        samples::id(&self.label)
    }

    /// Whether it counts the denied packets of all rules.
    pub fn is_total(&self) -> bool {
        self.label.parse() == Ok(RuleLabel::Plain(Purpose::AllDenied))
    }

    /// Whether its packets are denied and sampled.
    pub fn is_sampled(&self) -> bool {
        self.target.as_deref().is_some_and(samples::denies)
    }

    /// Whether it belongs to a trial.
    pub fn is_of_trial(&self) -> bool {
        self.chain.starts_with(trial_rules::PREFIX)
    }
}

/// The [`Count::id`] for a rule of a policy or profile.
pub fn rule_id(key: &ResourceKey, direction: PolicyType, index: usize) -> u32 {
    samples::id(&stored_label(key, direction, index))
}

fn stored_label(key: &ResourceKey, direction: PolicyType, index: usize) -> String {
    RuleLabel::Policy { direction, index, policy: key.clone() }.stored()
}
