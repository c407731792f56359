//! Finds the policy that an advised command would produce, by running the real planner on a prepared policy. Nothing is stored.

use appliance_planner::facts::Facts;
use appliance_planner::plan::Operation;
use appliance_planner::request::{Defaults, Request};
use appliance_resources::command::CommandSpec;
use appliance_resources::expiry::EARLIEST;

use crate::evaluator::Changes;
use crate::prepared_source::PreparedSource;
use crate::tracer::PreparedPolicy;

/// The policy after a command. `None` if the planner refuses the command, or writes an invalid object.
pub(super) fn state_after(state: &PreparedPolicy, spec: &CommandSpec) -> Option<PreparedPolicy> {
    // An advised command has no end and names its hosts, so it has the same effect at any time and at any socket.
    let now = EARLIEST.into();
    let request = Request::parse(spec, Defaults { host: None, now }).ok()?;
    let plan = request.plan(&PreparedSource(state), &Facts::at(now)).ok()?;

    let mut changes = Changes::new();
    for step in plan.changes() {
        if let Operation::Put(object) = &step.operation {
            object.validate().ok()?;
            changes.insert(step.key.clone(), Some(object.clone()));
        } else if state.object(&step.key)?.meta().finalizers.is_empty() {
            changes.insert(step.key.clone(), None);
        }
    }
    Some(state.with_changes(changes))
}
