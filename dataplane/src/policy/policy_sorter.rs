//! Sorts tiers in Calico's order: existing ones first, then by `order`, then by name. Policies of a missing tier are evaluated after all
//! others, and then the packet is denied.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::{PolicyType, Tier, TierAction, kinds::tier::built_in_values};

use crate::policy::active_policies::{Policy, by_order};
use crate::policy::desired::{EndpointTier, PolicyList};

/// A tier with at least one policy.
pub(crate) struct SortedTier<'a> {
    name: &'a str,
    default_action: TierAction,
    policies: Vec<&'a Policy>,
}

impl<'a> SortedTier<'a> {
    /// The policies for one direction.
    pub(crate) fn policies(&self, direction: PolicyType) -> impl Iterator<Item = &'a Policy> {
        let is_ingress = direction == PolicyType::Ingress;
        self.policies
            .iter()
            .copied()
            .filter(move |policy| if is_ingress { policy.ingress } else { policy.egress })
    }

    pub(crate) fn to_endpoint_tier(&self) -> EndpointTier {
        let [ingress, egress] = [PolicyType::Ingress, PolicyType::Egress].map(|direction| {
            let rules = self.policies(direction).filter_map(|policy| policy.prepared.rules().cloned());
            Arc::new(PolicyList::new(rules.collect(), direction))
        });
        EndpointTier { name: self.name.to_owned(), default_action: self.default_action, ingress, egress }
    }
}

/// Groups policies by tier. Inside a tier, they keep their order.
pub(crate) fn sort<'a>(
    policies: impl Iterator<Item = &'a Policy>,
    tiers: &BTreeMap<&str, &Tier>,
) -> Vec<SortedTier<'a>> {
    let order_and_action = |name: &str| match tiers.get(name) {
        Some(tier) => {
            Some((tier.spec.effective_order(), tier.spec.default_action.unwrap_or(TierAction::Deny)))
        }
        None => built_in_values(name),
    };
    let mut grouped: BTreeMap<&str, Vec<&Policy>> = BTreeMap::new();
    for policy in policies {
        grouped.entry(&policy.tier).or_default().push(policy);
    }
    let tier = |(name, policies)| SortedTier {
        name,
        default_action: order_and_action(name).map_or(TierAction::Deny, |(_, action)| action),
        policies,
    };
    let mut sorted: Vec<SortedTier<'a>> = grouped.into_iter().map(tier).collect();
    let order = |name: &str| order_and_action(name).map(|(order, _)| order);
    sorted.sort_unstable_by(|left, right| {
        by_order(order(left.name), order(right.name)).then_with(|| left.name.cmp(right.name))
    });
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;
    use appliance_resources::{Kind, ResourceKey};

    use crate::policy::active_policies::{Prepared, by_rank};

    fn policy(tier: &str, name: &str, order: Option<f64>) -> Policy {
        Policy {
            key: ResourceKey::global(Kind::GlobalNetworkPolicy, name).into(),
            selector: "all()".into(),
            tier: tier.into(),
            is_staged: false,
            order,
            classes: Default::default(),
            applies_on_forward: false,
            ingress: true,
            egress: true,
            prepared: Prepared::Unsupported { reason: String::new() },
        }
    }

    fn tier(order: Option<f64>, action: Option<TierAction>) -> Tier {
        let mut tier = Tier::default();
        tier.spec.order = order;
        tier.spec.default_action = action;
        tier
    }

    #[test]
    fn tiers_and_policies_are_in_calicos_order() {
        let tiers = [
            ("zone", tier(Some(1_000_000.0), None)),
            ("default", tier(Some(1_000_000.0), Some(TierAction::Deny))),
            ("app", tier(Some(1_000_000.0), Some(TierAction::Pass))),
            ("first", tier(Some(-1.5), None)),
            ("unordered", tier(None, None)),
        ];
        let by_name: BTreeMap<&str, &Tier> = tiers.iter().map(|(name, tier)| (*name, tier)).collect();
        let mut policies = [
            policy("missing-b", "p", Some(0.0)),
            policy("missing-a", "p", Some(0.0)),
            policy("unordered", "p", None),
            policy("zone", "p", None),
            policy("app", "p", None),
            policy("default", "x", None),
            policy("default", "x-1", None),
            policy("default", "y", Some(1e9)),
            policy("default", "z", Some(-0.0)),
            policy("default", "a", Some(0.0)),
            policy("first", "p", None),
        ];
        policies.sort_by(by_rank);
        let sorted = sort(policies.iter(), &by_name);
        let printed: Vec<String> = sorted
            .iter()
            .map(|tier| {
                let names: Vec<&str> = tier.policies.iter().map(|policy| policy.key.name.as_str()).collect();
                format!("{} {:?}: {}", tier.name, tier.default_action, names.join(" "))
            })
            .collect();
        assert_eq!(
            printed,
            [
                "first Deny: p",
                "app Pass: p",
                "default Deny: a z y x-1 x",
                "unordered Deny: p",
                "zone Deny: p",
                "missing-a Deny: p",
                "missing-b Deny: p",
            ]
        );
    }
}
