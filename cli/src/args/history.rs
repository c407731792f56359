//! The arguments of the commands that read the past.

use std::time::Duration;

use super::{Input, PruneFlags};
use crate::duration;

#[derive(Debug, clap::Args)]
pub(crate) struct History {
    /// Only the changes of a kind, or of one object; or `bans`, or an address for its bans
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    /// Namespace of the object
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
    /// Number of revisions, the newest first
    #[arg(long, value_name = "NUMBER", default_value_t = 20)]
    pub(crate) limit: usize,
    /// ps, wide, yaml, json, name, custom-columns=HEADING,... or go-template=TEXT
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "ps")]
    pub(crate) output: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Diff {
    #[command(flatten)]
    pub(crate) input: Input,
    #[command(flatten)]
    pub(crate) prune: PruneFlags,
    /// Compare the objects at this revision or time, instead of manifests
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["filename", "prune"])]
    pub(crate) from: Option<String>,
    /// Compare with this revision or time instead of now
    #[arg(long, value_name = "REVISION", requires = "from")]
    pub(crate) to: Option<String>,
    /// Also show the verdicts that change, the open connections that could not be opened again, and the tests that fail
    #[arg(long, requires = "filename", conflicts_with = "from")]
    pub(crate) impact: bool,
    /// With --impact: exit status 2 if a node does not answer, or if the list of verdicts is incomplete
    #[arg(long, requires = "impact")]
    pub(crate) strict: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Rollback {
    /// Revision or time
    #[arg(value_name = "REVISION")]
    pub(crate) revision: String,
    /// Restore only this object; can be repeated
    #[arg(long, value_name = "KIND/NAME")]
    pub(crate) only: Vec<String>,
    /// Take back only this revision: restore its objects as they were before it
    #[arg(long, conflicts_with = "only")]
    pub(crate) undo: bool,
    /// Namespace of the objects in --only
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
    /// Only list what would change
    #[arg(long, conflicts_with = "now")]
    pub(crate) dry_run: bool,
    /// Make the change at once, without a trial
    #[arg(long)]
    pub(crate) now: bool,
    /// Enforce the change only for this time (5s to 1h), unless you confirm it
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "60s", conflicts_with = "now")]
    pub(crate) confirm: Duration,
    /// Confirm without a question if new TCP connections to this address work; can be repeated
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "now")]
    pub(crate) probe: Vec<String>,
    /// Do not wait for the decision: confirm with `trial confirm`
    #[arg(long, conflicts_with_all = ["now", "probe"])]
    pub(crate) detach: bool,
    /// You are at the console of this host, so the change cannot lock you out
    #[arg(long, conflicts_with = "now")]
    pub(crate) at_console: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Blame {
    /// A kind and a name
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    /// Namespace of the object
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
}
