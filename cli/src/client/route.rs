//! The permit that a request needs if it can change the rules of a host.

/// The proof that a change has passed the gate. Besides [`DryRunOnly`], only the gate's `Checked` implements it, which `tests/source` checks.
pub trait Permit: Sync {
    /// Whether the node may only check the change. The client then marks the request as a dry run.
    fn is_dry_run(&self) -> bool;
}

/// A dry run changes nothing, so every command may send one.
pub(crate) struct DryRunOnly;

impl Permit for DryRunOnly {
    fn is_dry_run(&self) -> bool {
        true
    }
}
