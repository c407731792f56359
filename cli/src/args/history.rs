//! The arguments of the commands that show or restore earlier revisions: `history`, `diff`, `blame`, `rollback` and `undo`.

use std::time::Duration;

use super::headings::{CHECKS, MORE, TRIAL, YAML};
use super::{Input, PruneFlags};
use crate::change_number::ChangeNumber;
use crate::duration;

#[derive(Debug, clap::Args)]
pub(crate) struct History {
    /// A host, the number of one change, `blocks` for all blocks of addresses, or an address for its own blocks
    ///
    /// With YAML, WHAT can also be a kind, or a kind and a name
    #[arg(value_name = "WHAT")]
    pub(crate) words: Vec<String>,
    /// Namespace of an object in YAML
    #[arg(short = 'n', long, value_name = "NS", help_heading = YAML)]
    pub(crate) namespace: Option<String>,
    /// Only the changes since this time or number: 2026-12-24, 2026-12-24T18:00:00Z, 7d, 4711
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<String>,
    /// Only the changes with all these words in their commands, their reason or their author
    #[arg(long, value_name = "TEXT", alias = "grep")]
    pub(crate) search: Option<String>,
    /// Only the changes of this user, or of this person behind sudo
    #[arg(long, value_name = "NAME")]
    pub(crate) author: Option<String>,
    /// Show the commands of each change, also for a kind or an object
    #[arg(long, help_heading = MORE)]
    pub(crate) commands: bool,
    /// Number of changes, the newest first [default: 20; with --since, or as text in a pipe, all]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) limit: Option<usize>,
    /// Read the local copy of the node, which may be old; works without a quorum
    #[arg(long, help_heading = MORE)]
    pub(crate) stale: bool,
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
    /// Also show the verdicts that change, the open connections and recent flows that it denies, and the tests that fail
    #[arg(long, requires = "filename", conflicts_with = "from")]
    pub(crate) impact: bool,
    /// With --impact: exit status 2 if a node does not answer, or if the list of verdicts is incomplete
    #[arg(long, requires = "impact")]
    pub(crate) strict: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Rollback {
    /// The number of a change, as `history` lists it, or a time
    #[arg(value_name = "CHANGE")]
    pub(crate) revision: String,
    /// Restore only this object in YAML; can be repeated
    #[arg(long, value_name = "KIND/NAME", help_heading = YAML)]
    pub(crate) only: Vec<String>,
    /// Take back only this change, as `undo` does
    #[arg(long, conflicts_with = "only")]
    pub(crate) undo: bool,
    /// Namespace of the objects in --only, as in their YAML
    #[arg(short = 'n', long, value_name = "NS", help_heading = YAML)]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) restore: RestoreFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Undo {
    /// The number of the change, as `history` lists it [default: the last one by a user]
    #[arg(value_name = "CHANGE")]
    pub(crate) revision: Option<ChangeNumber>,
    #[command(flatten)]
    pub(crate) restore: RestoreFlags,
}

/// What `rollback` and `undo` share.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreFlags {
    /// Only list what would change
    #[arg(long, conflicts_with = "now")]
    pub(crate) dry_run: bool,
    /// Change nothing, but show the verdicts, open connections, recent flows and tests that the change affects
    #[arg(long, conflicts_with = "now", help_heading = CHECKS)]
    pub(crate) impact: bool,
    /// Make the change at once, without a trial
    #[arg(long)]
    pub(crate) now: bool,
    /// Accepted as in other commands; it does not replace --now
    #[arg(short = 'y', long = "yes", hide = true)]
    _yes: bool,
    /// With --now: wait until every host has reported that it enforces the change
    #[arg(long)]
    pub(crate) wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "DURATION", default_value = "1m", requires = "wait", value_parser = duration::parse_timeout)]
    #[arg(help_heading = CHECKS)]
    pub(crate) timeout: Duration,
    /// Enforce the change only for this time (5s to 1h), unless you confirm it [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "now")]
    #[arg(help_heading = TRIAL)]
    pub(crate) confirm: Option<Duration>,
    /// Keep the change unless it stops a connection
    #[arg(long, conflicts_with_all = ["now", "detach"], help_heading = TRIAL)]
    pub(crate) keep_if_quiet: bool,
    /// Confirm without a question if new TCP connections to this address work; can be repeated
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "now", help_heading = TRIAL)]
    pub(crate) probe: Vec<String>,
    /// Do not wait for the decision: confirm with `trial confirm`
    #[arg(long, conflicts_with_all = ["now", "probe"], help_heading = TRIAL)]
    pub(crate) detach: bool,
    /// You are at the console of this host, so the change cannot lock you out
    #[arg(long, conflicts_with = "now", help_heading = TRIAL)]
    pub(crate) at_console: bool,
}

impl RestoreFlags {
    /// Whether the command line has a flag that only a trial can honour.
    pub(crate) fn asks_for_trial(&self) -> bool {
        self.confirm.is_some() || self.keep_if_quiet || self.detach || !self.probe.is_empty()
    }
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
