//! What the rest of `ctl` must know about a command before it runs, such as whether it writes or needs a pager.
//!
//! Three properties are easy to confuse. `changes` is about objects (`allow`, also `diff`), `replaces_rules` about administration that
//! gives a host other rules (`join`), and `writes` about having the fields of a change in `--json` (`allow` and `join`, but not `diff`).

use super::{
    Apply, Command, Create, Datastore, Delete, Label, Migrate, Patch, Write, cluster, traffic, trial,
};

impl Command {
    /// Whether `ctl` warns if the node has another version. calicoctl checks the version in the same commands.
    pub(crate) fn checks_version(&self) -> bool {
        use Command::{Apply, Create, Datastore, Delete, Get, Label, Patch, Replace};
        matches!(
            self,
            Create(_) | Apply(_) | Replace(_) | Delete(_) | Get(_) | Patch(_) | Label(_) | Datastore(_)
        )
    }

    /// Whether the command has the plain style on a terminal too, because it follows calicoctl or kubectl, or prints a file.
    pub(crate) fn copies_calicoctl(&self) -> bool {
        use Command::{
            Apply, Blame, Completion, Convert, Create, Datastore, Delete, Describe, Diff, Edit, Endpoint,
            Explain, Get, Patch, Replace, Validate,
        };
        matches!(
            self,
            Create(_)
                | Apply(_)
                | Replace(_)
                | Delete(_)
                | Get(_)
                | Patch(_)
                | Edit(_)
                | Validate(_)
                | Convert(_)
        ) || matches!(self, Describe(_) | Blame(_) | Explain(_) | Endpoint(_) | Datastore(_) | Completion(_))
            || matches!(self, Diff(diff) if !diff.impact)
    }

    /// Whether the command shows one view, which can be longer than the terminal.
    pub(crate) fn is_paged(&self) -> bool {
        match self {
            Command::Status(args) => !args.watch,
            Command::Drops(traffic::Drops { filter }) | Command::Flows(traffic::Flows { filter }) => {
                !filter.watch
            }
            Command::History(_) | Command::Report(_) | Command::Services(_) | Command::Unused(_) => true,
            Command::Cluster(cluster::Cluster::Status(_))
            | Command::Member(cluster::Member::List(_))
            | Command::Token(cluster::Token::List(_))
            | Command::Credential(cluster::Credential::List(_)) => true,
            _ => false,
        }
    }

    /// Whether the user has given `--sever`.
    pub(crate) fn severs(&self) -> bool {
        match self {
            Command::Create(Create { write, .. })
            | Command::Apply(Apply { common: Write { write, .. }, .. })
            | Command::Replace(Write { write, .. })
            | Command::Delete(Delete { write, .. })
            | Command::Patch(Patch { write, .. })
            | Command::Label(Label { write, .. }) => write.sever,
            Command::Deny(args) => args.sever,
            _ => false,
        }
    }

    /// Whether the command can close SSH for everybody. Only then does `ctl` look up the SSH ports for the node, which takes a moment.
    pub(crate) fn can_close_ssh(&self) -> bool {
        (self.changes() || self.replaces_rules())
            && !matches!(
                self,
                Command::Block(_) | Command::Unblock(_) | Command::NeverBlock(_) | Command::Refresh(_)
            )
    }

    /// Whether the command changes the rules of a host without a write of objects.
    pub(crate) fn replaces_rules(&self) -> bool {
        use cluster::Member::{Remove, Replace, Restrict, Unrestrict};

        matches!(
            self,
            Command::Join(_)
                | Command::Recover(_)
                | Command::Cluster(cluster::Cluster::Resume { .. })
                | Command::Member(Remove(_) | Replace { .. } | Restrict { .. } | Unrestrict { .. })
                | Command::Snapshot(cluster::Snapshot::Restore(_))
        )
    }

    /// Whether the command changes objects or the cluster itself, so that `--json` can describe its result.
    pub(crate) fn writes(&self) -> bool {
        match self {
            Command::Diff(_) => false,
            Command::Join(_) | Command::Recover(_) | Command::Leader(_) | Command::Kubeconfig(_) => true,
            Command::Cluster(verb) => {
                matches!(verb, cluster::Cluster::RaiseFeatureLevel(_) | cluster::Cluster::Resume { .. })
            }
            Command::Member(verb) => !matches!(verb, cluster::Member::List(_)),
            Command::Token(verb) => !matches!(verb, cluster::Token::List(_)),
            Command::Credential(verb) => !matches!(verb, cluster::Credential::List(_)),
            Command::Ca(verb) => matches!(verb, cluster::Ca::Rotate { .. }),
            Command::Node(verb) => matches!(verb, cluster::Node::Reseed { .. }),
            _ => self.changes(),
        }
    }

    /// Whether the command changes objects, or calculates a change as `diff` does. Unlike `writes`, it leaves out administration such as
    /// `join`.
    pub(crate) fn changes(&self) -> bool {
        match self {
            Command::Create(_) | Command::Apply(_) | Command::Replace(_) | Command::Delete(_) => true,
            Command::Patch(_) | Command::Label(_) | Command::Edit(_) | Command::Diff(_) => true,
            Command::Protect(_) | Command::Unprotect(_) | Command::Allow(_) | Command::Deny(_) => true,
            Command::Block(_) | Command::Unblock(_) | Command::NeverBlock(_) | Command::Refresh(_) => true,
            Command::PortForward(_) | Command::Masquerade(_) | Command::Sync(_) | Command::Undo(_) => true,
            Command::Import(args) => !args.steps && !args.commands,
            Command::Suggest(args) => args.enforce,
            Command::List(_) => true,
            Command::Rollback(_) | Command::Sever(_) | Command::Leave(_) | Command::ClusterAccess(_) => true,
            Command::Trial(verb) => !matches!(verb, trial::Trial::Status(_)),
            Command::Datastore(Datastore::Migrate(verb)) => !matches!(verb, Migrate::Export),
            // The words of a change are `ENDPOINT_ID profile append|remove|set`.
            Command::Endpoint(args) => args.words.get(2).is_some_and(|verb| verb != "show"),
            _ => false,
        }
    }
}
