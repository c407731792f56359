//! The arguments of the commands that write objects from manifests, or change one object.

use std::time::Duration;

use clap::ValueEnum;

use super::Input;
use super::headings::{CHECKS, YAML};
use super::read::LabelSelector;
use super::trial::{self, TrialFlags};
use crate::duration;

/// Options of the commands that write.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct WriteFlags {
    /// Only check: `client` without contacting a node, `server` (the default) with all checks of the node
    #[arg(long, value_name = "WHERE", num_args = 0..=1, default_missing_value = "server", conflicts_with_all = trial::TRIAL_FLAGS)]
    pub(crate) dry_run: Option<DryRun>,
    /// For YAML, one line per object: created, configured, unchanged, deleted or failed
    #[arg(short = 'v', long)]
    pub(crate) verbose: bool,
    /// For YAML, change all objects in one revision, or none of them if one is refused
    #[arg(long)]
    pub(crate) atomic: bool,
    /// Wait until every node has reported that it enforces the change
    #[arg(long, conflicts_with_all = trial::TRIAL_FLAGS)]
    pub(crate) wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "DURATION", default_value = "1m", requires = "wait", conflicts_with = "confirm", value_parser = duration::parse_timeout)]
    pub(crate) timeout: Duration,
    /// After the change, end the open connections that the rules deny
    #[arg(long, conflicts_with = "dry_run", conflicts_with_all = trial::TRIAL_FLAGS)]
    pub(crate) sever: bool,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Sever {
    /// Only list the connections
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Where a dry run is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DryRun {
    /// In this process.
    Client,
    /// On the node.
    Server,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Create {
    #[command(flatten)]
    pub(crate) input: Input,
    /// Skip resources that exist, without an error
    #[arg(long)]
    pub(crate) skip_exists: bool,
    #[command(flatten)]
    pub(crate) write: WriteFlags,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Apply {
    #[command(flatten)]
    pub(crate) common: Write,
    #[command(flatten)]
    pub(crate) prune: PruneFlags,
    /// Let --prune delete endpoints without a trial, which opens their interfaces
    #[arg(long, requires = "prune")]
    pub(crate) yes: bool,
}

/// `--prune` of `apply` and `diff`.
#[derive(Debug, clap::Args)]
pub(crate) struct PruneFlags {
    /// Also delete the objects that have the labels of -l and are not in the input, all in one revision
    #[arg(long, conflicts_with = "skip_empty")]
    pub(crate) prune: bool,
    #[command(flatten)]
    pub(crate) labels: LabelSelector,
}

/// `replace`, and the same options of `apply`.
#[derive(Debug, clap::Args)]
pub(crate) struct Write {
    #[command(flatten)]
    pub(crate) input: Input,
    #[command(flatten)]
    pub(crate) write: WriteFlags,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Delete {
    /// A kind, then names
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) input: Input,
    /// Skip resources that do not exist, without an error
    #[arg(short = 's', long)]
    pub(crate) skip_not_exists: bool,
    /// All resources of the kind (needs --yes)
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) labels: LabelSelector,
    /// Confirm the deletion with --all or -l
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) write: WriteFlags,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Patch {
    /// A kind and a name
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    /// The patch, as JSON
    #[arg(short = 'p', long, value_name = "JSON")]
    pub(crate) patch: String,
    /// Format of the patch: strategic, merge or json
    #[arg(short = 't', long = "type", value_name = "TYPE", default_value = "strategic")]
    pub(crate) patch_type: PatchType,
    /// Namespace of namespaced kinds
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) write: WriteFlags,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}

/// The formats of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PatchType {
    /// Merge, with `$patch` directives.
    Strategic,
    /// RFC 7386.
    Merge,
    /// RFC 6902.
    Json,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Edit {
    /// A kind and a name
    #[arg(value_name = "KIND NAME")]
    pub(crate) words: Vec<String>,
    /// Namespace of namespaced kinds
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Label {
    /// Hosts, and then labels
    #[arg(value_name = "HOST LABEL")]
    pub(crate) words: Vec<String>,
    /// After a kind from YAML: change the label if it exists with another value
    #[arg(long, help_heading = YAML)]
    pub(crate) overwrite: bool,
    /// Change nothing, but show the verdicts, open connections, recent flows and tests that the change affects
    #[arg(long, conflicts_with_all = trial::TRIAL_FLAGS, conflicts_with_all = ["wait", "sever", "dry_run"], help_heading = CHECKS)]
    pub(crate) impact: bool,
    /// Remove the labels
    #[arg(long)]
    pub(crate) remove: bool,
    /// Namespace of namespaced kinds
    #[arg(short = 'n', long, value_name = "NS", help_heading = YAML)]
    pub(crate) namespace: Option<String>,
    #[command(flatten, next_help_heading = CHECKS)]
    pub(crate) write: WriteFlags,
    #[command(flatten)]
    pub(crate) trial: TrialFlags,
}
