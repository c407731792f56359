//! Sorts tiers in Calico's order: existing ones first, then by `order`, then by name. Policies of a missing tier are evaluated after all
//! others, and then the packet is denied.

use std::collections::BTreeMap;
use std::sync::Arc;

use appliance_resources::packet::stage::PolicyClass;
use appliance_resources::{PolicyType, Tier, TierAction, kinds::tier::values_without_object};

use crate::policy::desired::EndpointTier;
use crate::policy::parsed::Policy;
use crate::policy::policy_list::{Edit, PolicyList};
use crate::policy::rules::Order;

/// Policies by class and tier. Each entry has at least one. Clones share the lists.
#[derive(Clone, Debug, Default)]
pub(crate) struct TierLists(BTreeMap<(PolicyClass, Arc<str>), Directions>);

#[derive(Clone, Debug, Default)]
struct Directions {
    ingress: Arc<PolicyList>,
    egress: Arc<PolicyList>,
}

impl TierLists {
    pub(crate) fn edit(&mut self, edit: Edit, policy: &Policy) {
        let rules = policy.rules_or_none();
        for key in policy.classes().map(|class| (class, Arc::clone(&policy.tier))) {
            let lists = self.0.entry(key.clone()).or_default();
            for direction in policy.directions() {
                let list =
                    if direction == PolicyType::Ingress { &mut lists.ingress } else { &mut lists.egress };
                Arc::make_mut(list).edit(edit, &rules);
            }
            if lists.ingress.is_empty() && lists.egress.is_empty() {
                self.0.remove(&key);
            }
        }
    }

    /// For each class, its tiers in their order.
    pub(crate) fn sorted(&self, tiers: &BTreeMap<&str, &Tier>) -> BTreeMap<PolicyClass, Vec<EndpointTier>> {
        let order_and_action = |name: &str| match tiers.get(name) {
            Some(tier) => {
                Some((tier.spec.effective_order(), tier.spec.default_action.unwrap_or(TierAction::Deny)))
            }
            None => values_without_object(name),
        };

        let mut sorted = BTreeMap::<PolicyClass, Vec<EndpointTier>>::new();
        for ((class, name), Directions { ingress, egress }) in self.0.clone() {
            let default_action = order_and_action(&name).map_or(TierAction::Deny, |(_, action)| action);
            sorted.entry(class).or_default().push(EndpointTier {
                name: name.to_string(),
                default_action,
                ingress,
                egress,
            });
        }

        let order = |tier: &EndpointTier| Order::new(order_and_action(&tier.name).map(|(order, _)| order));
        for tiers in sorted.values_mut() {
            tiers.sort_unstable_by(|left, right| {
                order(left).compare(order(right)).then_with(|| left.name.cmp(&right.name))
            });
        }
        sorted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use appliance_resources::{Kind, PolicySpec, ResourceKey};

    fn policy(tier: &str, name: &str, order: Option<f64>) -> Policy {
        let spec = PolicySpec { tier: tier.to_owned(), order, ..PolicySpec::default() };
        Policy::new(&ResourceKey::global(Kind::GlobalNetworkPolicy, name), "all()".into(), &spec, None)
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
        let policies = [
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
        let mut lists = TierLists::default();
        policies.iter().for_each(|policy| lists.edit(Edit::Add, policy));
        let printed: Vec<String> = lists.sorted(&by_name)[&PolicyClass::Normal]
            .iter()
            .map(|tier| {
                let names: Vec<&str> = tier.ingress.iter().map(|policy| policy.key.name.as_str()).collect();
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
