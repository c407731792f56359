//! The options of reads and writes.

/// How recent the state must be for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// No version requested: linearizable.
    Latest,
    /// `resourceVersion=0`: the state of this node, even without quorum.
    Any,
    /// At least this revision.
    NotOlderThan(u64),
    /// Exactly this revision.
    Exact(u64),
}

/// What to do with unknown and duplicate fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    pub dry_run: bool,
    /// The name of the program that writes; empty if it sent none.
    pub manager: String,
    /// A server-side apply takes over fields of other programs.
    pub force: bool,
    pub field_validation: FieldValidation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub dry_run: bool,
    pub uid: Option<String>,
    pub resource_version: Option<u64>,
}
