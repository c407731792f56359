//! Tier: a group of policies, and the action for packets that match none of their rules.

use serde_json::{Map, Value};

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, Writers, always},
    kind,
};
use crate::{
    number,
    schema::{object, string_enum},
    validate::{Checker, name},
};

/// The order of a tier without `order`, and of the tier `default`.
pub const DEFAULT_TIER_ORDER: f64 = 1_000_000.0;

/// The tier of `allow --forward`.
pub const FORWARD_TIER: &str = "ctl-forward";

/// The [`FORWARD_TIER`] comes after `default`, so that the policies of users come first, as for any `allow`.
pub const FORWARD_TIER_ORDER: f64 = 2_000_000.0;

kind! {
    /// A group of policies. Tiers are evaluated in their order.
    Tier {
        /// The order and the default action.
        spec: TierSpec,
        /// Conditions that other programs write. They are only stored.
        status: Map<String, Value>,
    }
}

impl Definition for Tier {
    const INFO: KindInfo = KindInfo {
        name: "Tier",
        plural: "tiers",
        has_status_path: true,
        name_rule: name::dns_label,
        writers: Writers::Operators,
        kubectl_columns: &[
            always("Order", Cell::Value("/spec/order")),
            always("DefaultAction", Cell::Value("/spec/defaultAction")),
            always("Status", Cell::Condition("Ready", "reason")),
        ],
        ctl_columns: &[NAME, always("ORDER", Cell::Order("/spec/order"))],
        ..KindInfo::DEFAULT
    };

    /// Gives a built-in tier its fixed values. Any other tier gets the default action Deny, and no order, as in Calico.
    fn set_defaults(&mut self) {
        let built_in = built_in_values(&self.metadata.name);
        self.spec.order = self.spec.order.or(built_in.map(|(order, _)| order));
        self.spec.default_action.get_or_insert(built_in.map_or(TierAction::Deny, |(_, action)| action));
    }

    /// The order and the default action of a built-in tier cannot be changed.
    fn check(&self, checker: &mut Checker) {
        let name = &self.metadata.name;
        let Some((order, action)) = built_in_values(name) else { return };
        if let Some(given) = self.spec.order.filter(|given| *given != order) {
            checker.invalid(
                "spec.order",
                number::to_value(given),
                format!("{name} tier order must be {order}"),
            );
        }
        if let Some(given) = self.spec.default_action.filter(|given| *given != action) {
            let reason = format!("The '{name}' tier must have default action '{}'", action.as_str());
            checker.invalid("spec.defaultAction", given.as_str(), reason);
        }
    }
}

object! {
    /// The order and the default action of a tier.
    pub struct TierSpec {
        /// The place of the tier: a tier with a lower order is evaluated earlier. 1000000 if omitted.
        #[serde(serialize_with = "number::serialize")]
        "order" => order: Option<f64>,
        /// What happens to a packet if a policy of the tier applies to the endpoint, but none of its rules matches. Deny drops the
        /// packet, and Pass continues with the next tier. Deny if omitted.
        "defaultAction" => default_action: Option<TierAction>,
    }
}

impl TierSpec {
    /// The place of the tier, also without `order`.
    pub fn effective_order(&self) -> f64 {
        self.order.unwrap_or(DEFAULT_TIER_ORDER)
    }
}

/// The fixed order and default action of a built-in tier; `None` for other tiers.
pub fn built_in_values(name: &str) -> Option<(f64, TierAction)> {
    match name {
        "kube-admin" => Some((1_000.0, TierAction::Pass)),
        "default" => Some((DEFAULT_TIER_ORDER, TierAction::Deny)),
        "kube-baseline" => Some((10_000_000.0, TierAction::Pass)),
        _ => None,
    }
}

/// The order and the default action of a tier that exists even if the store has no object for it. These are the built-in tiers, and
/// [`FORWARD_TIER`], which the policy that is derived for masquerading needs.
pub fn values_without_object(name: &str) -> Option<(f64, TierAction)> {
    built_in_values(name).or((name == FORWARD_TIER).then_some((FORWARD_TIER_ORDER, TierAction::Pass)))
}

string_enum! {
    /// The action at the end of a tier, for packets to which one of its policies applies.
    #[derive(PartialOrd, Ord, Hash)]
    pub enum TierAction {
        /// Drops the packet.
        Deny,
        /// Continues with the next tier.
        Pass,
    }
}
