//! The advice for a flow whose port forward or masquerading a change removes. An `allow` would not lead it to its server.

use appliance_planner::as_command::rule_of;
use appliance_resources::AnyResource;

use super::denial::Denial;
use super::flow_ways::routed_ways;
use crate::remedy::{Remedy, RemedyKind};
use crate::tracer::{PacketAt, PreparedPolicy};
use crate::traffic::flow::Flow;

/// A removed NatPolicy, with the way that a flow has taken through it.
pub(super) struct LostNat<'a> {
    policy: &'a AnyResource,
    way: Vec<PacketAt>,
}

impl<'a> LostNat<'a> {
    /// The NatPolicy that has translated a flow `before` a change, if it is missing `after` it.
    pub(super) fn find(
        before: &'a PreparedPolicy,
        after: &PreparedPolicy,
        flow: &Flow,
    ) -> Option<LostNat<'a>> {
        if !before.has_host(&flow.host) {
            return None;
        }

        routed_ways(before, flow, flow.key).into_iter().find_map(|way| {
            let rules = before.evaluator(&flow.host).matching_rules(&way.first()?.packet, |_| true);
            let mut sources = rules.iter().filter_map(|rule| before.nat_source(rule.policy));
            let removed = sources.find(|key| after.object(key).is_none())?;
            Some(LostNat { policy: before.object(&removed)?, way })
        })
    }

    /// The command that adds it again, unless something else denies the flow too.
    pub(super) fn remedy(&self, after: &PreparedPolicy) -> Option<Remedy> {
        let restored = after.with_changes([(self.policy.key(), Some(self.policy.clone()))].into());
        if Denial::first(&restored, &self.way).is_some() {
            return None;
        }
        Some(Remedy::new(RemedyKind::RestoreNat, rule_of(self.policy)?.to_string()))
    }
}
