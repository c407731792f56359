//! The options of the registry's reads and writes. They follow the request parameters of the Kubernetes API, such as `resourceVersion`,
//! `dryRun` and `fieldValidation`.

/// How recent the state must be for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The request has no `resourceVersion`, so the read is linearizable, and needs a quorum.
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
    /// Whether a server-side apply may take over the fields that other programs manage.
    pub force: bool,
    pub field_validation: FieldValidation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub dry_run: bool,
    /// A precondition: the object must have this UID.
    pub uid: Option<String>,
    /// A precondition: the object was last written at this revision.
    pub resource_version: Option<u64>,
}
