//! Lets the planner read a [`PreparedPolicy`] in place of the store. So a command can be planned against a policy that is not stored, for
//! example to test advice before it is printed.

use std::net::IpAddr;

use appliance_planner::plan::without_list_content;
use appliance_planner::source::{PlanError, Source};
use appliance_resources::network::HostNetwork;
use appliance_resources::{AnyResource, Kind, Labels, ResourceKey};
use ipnet::IpNet;

use crate::evaluator::Changes;
use crate::tracer::PreparedPolicy;

/// The planner's [`Source`] for a prepared policy. It omits the bans, the contents of lists, and the facts that commands need only for their
/// warnings.
pub struct PreparedSource<'a>(pub &'a PreparedPolicy);

impl Source for PreparedSource<'_> {
    fn get(&self, key: &ResourceKey) -> Result<Option<AnyResource>, PlanError> {
        Ok(self.0.object(key).map(without_list_content))
    }

    fn list(&self, kind: Kind, labels: &str) -> Result<Vec<AnyResource>, PlanError> {
        let selected = self.0.of_kind(kind).filter(|object| is_selected(&object.meta().labels, labels));
        Ok(selected.map(without_list_content).collect())
    }

    fn decoded(&self, kind: Kind) -> Option<Vec<&AnyResource>> {
        Some(self.0.of_kind(kind).collect())
    }

    fn bans(&self, _: &dyn Fn(&IpNet) -> bool, _: usize) -> Result<Vec<AnyResource>, PlanError> {
        Ok(Vec::new())
    }

    fn on_trial(&self) -> &Changes {
        static NONE: Changes = Changes::new();
        &NONE
    }

    fn addresses(&self, host: &str, _: &str) -> Result<Vec<IpAddr>, PlanError> {
        Ok(self.0.addresses_of(host))
    }

    fn network(&self, _: &str) -> Result<Option<HostNetwork>, PlanError> {
        Ok(None)
    }

    fn member_addresses(&self) -> Result<Vec<IpAddr>, PlanError> {
        Ok(Vec::new())
    }

    fn joined_after(&self, _: &str, _: u64) -> Result<bool, PlanError> {
        Ok(false)
    }
}

/// Whether labels match a list of the terms that the planner uses: `KEY`, `!KEY` and `KEY=VALUE`.
fn is_selected(labels: &Labels, selector: &str) -> bool {
    selector.split_terminator(',').all(|term| match (term.split_once('='), term.strip_prefix('!')) {
        (Some((key, value)), _) => labels.get(key).is_some_and(|found| found == value),
        (None, Some(key)) => !labels.contains_key(key),
        (None, None) => labels.contains_key(term),
    })
}
