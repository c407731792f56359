//! The arguments and help texts of `datastore`, which moves data between this cluster and a Calico installation.

use clap::Subcommand;

use crate::args::Input;

/// `datastore`.
#[derive(Debug, Subcommand)]
pub(crate) enum Datastore {
    /// Move the data to another cluster
    #[command(subcommand)]
    Migrate(Migrate),
    /// Find objects that an unmodified Felix in this cluster cannot enforce, and propose replacements
    #[command(after_help = "Examples:\n  \
        appliance datastore check-felix\n  \
        appliance datastore check-felix --replacements > new.yaml\n  \
        appliance apply --atomic -f new.yaml\n\n\
        Exit status: 0 if Felix enforces all objects, otherwise 1.")]
    CheckFelix(CheckFelix),
}

/// `datastore check-felix`.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckFelix {
    /// Print the replacements as manifests
    #[arg(long)]
    pub(crate) replacements: bool,
}

/// `datastore migrate`.
#[derive(Debug, Subcommand)]
pub(crate) enum Migrate {
    /// Tell Calico's programs to ignore changes; this cluster still accepts and enforces them
    Lock,
    /// Tell Calico's programs to follow changes again
    Unlock,
    /// Print all objects as a manifest; needs the lock
    #[command(after_help = "Examples:\n  \
        appliance datastore migrate lock\n  \
        appliance datastore migrate export > all.yaml\n  \
        appliance --server https://new:6443 --kubeconfig new.kubeconfig apply -f all.yaml")]
    Export,
    /// Take over the data of an existing Calico: all objects in one revision, or none
    #[command(after_help = "Examples:\n  \
        # An export of calicoctl, from a Calico on etcd whose Nodes have the orchestrator k8s\n  \
        calicoctl datastore migrate export > calico.yaml\n  \
        appliance datastore migrate import -f calico.yaml --dry-run\n  \
        appliance datastore migrate import -f calico.yaml\n\n  \
        # Without Kubernetes: a folder with one file for each kind\n  \
        calicoctl get heps -o yaml > calico/heps.yaml   # and so on\n  \
        appliance datastore migrate import -f calico/\n\n\
        An export of calicoctl has no Profiles and no WorkloadEndpoints; add them with `calicoctl get`. Existing objects with\n\
        the same names are replaced.")]
    Import(MigrateImport),
}

/// `datastore migrate import`.
#[derive(Debug, clap::Args)]
pub(crate) struct MigrateImport {
    #[command(flatten)]
    pub(crate) input: Input,
    /// Let the node check the data without storing it
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask, even if the change can lock you out or takes access away
    #[arg(short = 'y', long)]
    pub(crate) yes: bool,
}
