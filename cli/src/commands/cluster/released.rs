//! Compatibility with nodes of version 0.5.0 or older, which send the command for a join only as text. That text cannot change any more, so
//! it is safe to edit. A current node sends the address and the token as fields.

/// Turns the `appliance run --join …` of an old node into `appliance join …`. The first form would fail on a host whose package has already
/// started the node.
pub(super) fn join_command(run_command: &str) -> String {
    run_command.replacen("appliance run --join", "appliance join", 1)
}
