//! The permit that a request needs if it can change the rules of a host.
//!
//! A permit comes from the gate (`write::gate`), which checks whether a change locks the operator out. Each method of the client that sends
//! such a change takes a permit, so a command that skips the gate does not compile.

/// The proof that a change has passed the gate. Besides [`DryRunOnly`], only the gate's `Checked` implements it, which `tests/source` checks.
pub trait Permit: Sync {
    /// Whether the node may only check the change. The client then marks the request as a dry run.
    fn is_dry_run(&self) -> bool;
}

/// The permit for a dry run. A dry run changes nothing, so every command may send one without the gate.
pub(crate) struct DryRunOnly;

impl Permit for DryRunOnly {
    fn is_dry_run(&self) -> bool {
        true
    }
}
