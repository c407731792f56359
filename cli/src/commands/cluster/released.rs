//! What a node of 0.5.0 or older sends only as a text. Those texts cannot change, and a current node sends facts instead.

/// The `join` command for a token without an address. `run_command` would fail on a host whose package has started the node.
pub(super) fn join_command(run_command: &str) -> String {
    run_command.replacen("appliance run --join", "appliance join", 1)
}
