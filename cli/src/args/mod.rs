//! The command line of `ctl`, with its help texts.
//!
//! [`Args`] is parsed as `appliance ctl` and, if the binary is called `calicoctl`, as a program of its own. Some
//! commands take their positional arguments as a list, because calicoctl has its own error for a wrong number of them.

pub(crate) mod cluster;
mod datastore;
pub(crate) mod firewall;
mod headings;
mod history;
pub(crate) mod nat;
pub(crate) mod port_filter;
mod properties;
pub(crate) mod protect_options;
mod read;
pub(crate) mod rules_file;
pub(crate) mod traffic;
pub(crate) mod trial;
mod write;

use std::path::PathBuf;

use appliance_planner::peers::label;
use clap::Subcommand;

use crate::console::logging;

pub(crate) use datastore::{CheckFelix, Datastore, Migrate, MigrateImport};
pub(crate) use history::{Blame, Diff, History, RestoreFlags, Rollback, Undo};
pub(crate) use read::{Describe, Explain, Get, Test, TestFormat, Trace, TraceFormat};
pub(crate) use write::{
    Apply, Create, Delete, DryRun, Edit, Label, Patch, PatchType, PruneFlags, Sever, Write, WriteFlags,
};

/// The first line of the help.
pub(crate) const ABOUT: &str = "Manage the firewall of this host and of its cluster";
/// The last line of the help.
const EXIT_STATUS: &str = "Exit status: 0 if everything was done, otherwise 1. `diff` and `sync --check`: 0 no difference, 1 a difference, 2 an error. \
    `trace`: 0 allowed, 1 denied, 2 an error. `test`: 0 passed, 1 failed, 2 an error. \
    `--confirm`: 3 not confirmed, 4 no answer.\n\n\
    Scripts should read `--json`. A pipe gets the words of the terminal in a plain style. `-o pretty` and `-o plain`, or the variable \
    APPLIANCE_OUTPUT, choose the style. NO_COLOR switches colours off.";

/// The id of `-l`. clap replaces a global argument in a command that has an argument with the same id.
const SHORT_L: &str = "l";

/// The usage of `endpoint`.
pub(crate) const ENDPOINT_USAGE: &str = "\
appliance endpoint show [--host=<HOSTNAME>] [--orchestrator=<ORCHESTRATOR_ID>]
         [--workload=<WORKLOAD_ID>] [--endpoint=<ENDPOINT_ID>] [--detailed]
       appliance endpoint <ENDPOINT_ID> profile (append|remove|set) [--host=<HOSTNAME>]
         [--orchestrator=<ORCHESTRATOR_ID>] [--workload=<WORKLOAD_ID>] [<PROFILES>...]
       appliance endpoint <ENDPOINT_ID> profile show [--host=<HOSTNAME>]
         [--orchestrator=<ORCHESTRATOR_ID>] [--workload=<WORKLOAD_ID>]";

/// The command line of a program named `calicoctl`. It also produces the help and the completion scripts.
#[derive(Debug, clap::Parser)]
#[command(name = "calicoctl", about = ABOUT, long_about = None)]
pub(crate) struct Calicoctl {
    #[command(flatten)]
    pub(crate) args: Args,
}

/// The arguments of `appliance ctl`.
#[derive(Debug, clap::Args)]
#[command(about = ABOUT, long_about = None, after_help = EXIT_STATUS, disable_help_subcommand = true)]
pub struct Args {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[command(flatten)]
    pub(crate) general: GeneralFlags,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// Which node to use. These flags can stand before or after the command.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionFlags {
    /// Unix socket of the local node [env: APPLIANCE_SOCKET] [default: /run/appliance/appliance.sock]
    #[arg(long, global = true, value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,
    /// Kubeconfig with the server address and the credentials [env: APPLIANCE_KUBECONFIG; on a host without a node also KUBECONFIG]
    #[arg(long, global = true, value_name = "PATH")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Address of a node, or several separated by commas: https://HOST:6443 [env: APPLIANCE_SERVER]
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) server: Option<String>,
    /// Connection file in calicoctl's format [default: /etc/calico/calicoctl.cfg, if it exists]
    #[arg(short = 'c', long, global = true, value_name = "PATH", hide = true)]
    pub(crate) config: Option<PathBuf>,
}

/// Options of every command.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "General")]
pub(crate) struct GeneralFlags {
    /// Log to stderr (also -l LEVEL): panic, fatal, error, warn, info or debug
    #[arg(long, global = true, value_name = "LEVEL", default_value = "panic", hide_default_value = true)]
    pub(crate) log_level: String,
    /// Short form of --log-level. Some commands have their own argument with this id, which selects labels.
    #[arg(id = SHORT_L, short = 'l', global = true, value_name = "LEVEL", hide = true)]
    pub(crate) short_log_level: Option<String>,
    /// Reason for the change, which `history` shows
    #[arg(long, global = true, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Make the change although it breaks a test that somebody has written in YAML; `history` shows the reason
    #[arg(long, global = true, value_name = "REASON", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) skip_tests: Option<String>,
    /// Print the result as JSON, and ask no question
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print a long view at once, and not in the pager [env: APPLIANCE_PAGER, PAGER]
    #[arg(long, global = true)]
    pub(crate) no_pager: bool,
    /// What `-o pretty` and `-o plain` stand for
    #[arg(long, global = true, value_name = "FORM", hide = true)]
    pub(crate) output_form: Option<Form>,
    /// Ignored; accepted for compatibility with calicoctl
    #[arg(long, global = true, value_name = "NAME", hide = true)]
    pub(crate) context: Option<String>,
    /// Do not warn if the node has another version than this command
    #[arg(long, global = true)]
    pub(crate) allow_version_mismatch: bool,
}

/// The style of standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Form {
    /// Fitted to a terminal.
    Pretty,
    /// Fitted to a pipe.
    Plain,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Close the ports of a host and those that its containers publish, except for SSH and the cluster
    Protect(firewall::Protect),
    /// Protect a host with the rules of ufw, firewalld, iptables or nftables
    Import(firewall::Import),
    /// Undo `protect`: all ports of the host are open again
    Unprotect(firewall::Unprotect),
    /// Open a port of protected hosts
    Allow(firewall::Allow),
    /// Close a port of protected hosts, whatever other rules allow
    Deny(firewall::Deny),
    /// Send the connections to a port of a host to another machine or port
    PortForward(nat::PortForward),
    /// Let the machines behind a host reach the internet with its address
    Masquerade(nat::Masquerade),
    /// Drop all connections from an address or a list, on all hosts and also for SSH
    Block(firewall::Block),
    /// End a block
    Unblock(firewall::Unblock),
    /// Name networks that no program or list can block
    NeverBlock(firewall::NeverBlock),
    /// Store a list of addresses for --from, --to and --except, from a file or a URL
    List(firewall::List),
    /// Download a list from its URL now
    Refresh(firewall::Refresh),
    /// Show whether a host is protected, which ports are open, and what is blocked
    Status(firewall::Status),
    /// List the names of services and applications that `allow` and `deny` take, with their ports
    Services(firewall::ListServices),
    /// Print the protection, rules and blocks of all hosts as commands, for git and `sync`
    #[command(after_help = "Examples:\n  appliance export > firewall.rules")]
    Export {
        /// Read the local copy of the node, which may be old; works without a quorum
        #[arg(long)]
        stale: bool,
    },
    /// Limit who can reach the cluster's own ports
    ClusterAccess(firewall::ClusterAccess),
    /// Make the cluster equal to a file of such commands, in one change
    Sync(rules_file::SyncFile),
    /// List each open port of each host with its clients, comment, author, date and last use
    Report(rules_file::Report),
    /// Show what hosts have denied, and by which rule
    Drops(traffic::Drops),
    /// Show the allowed and the denied connections, each with its rule
    Flows(traffic::Flows),
    /// Propose the rules that allow what hosts have seen
    Suggest(traffic::Suggest),
    /// List the rules that have not matched for a long time
    Unused(traffic::Unused),
    /// Serve a web page with the hosts, their traffic, the rules and their changes
    Dashboard(traffic::Dashboard),
    /// Create resources from a file, directory or stdin; fails for those that exist
    #[command(after_help = "Examples:\n  \
        # Create the host endpoint in hep.yaml\n  appliance create -f hep.yaml\n\n  \
        # The same from stdin; several documents or a list of objects are allowed\n  appliance create -f - < hep.yaml\n\n  \
        # Do not change resources that exist\n  appliance create -f policies/ --skip-exists")]
    Create(Create),
    /// Create resources, or replace those that exist
    #[command(after_help = "Examples:\n  \
        # Apply every manifest in a directory and its sub-directories, with one line per object\n  appliance apply -R -f policies/ -v\n\n  \
        # Let the node check the change without making it\n  appliance apply -f allow-ssh.yaml --dry-run=server\n\n  \
        # Wait until every node enforces the change\n  appliance apply -f allow-ssh.yaml --wait\n\n  \
        # Return to the stored policy after a minute, unless you confirm the change\n  appliance apply -f allow-ssh.yaml --confirm 60s\n\n  \
        # Also delete the objects with this label that are not in the directory any more\n  appliance apply -R -f policies/ --prune -l repo=firewall\n\n\
        Labels, annotations and spec are replaced by those of the manifest. A resourceVersion in the manifest must be\n\
        the current one. An object without a difference to the manifest is not written.")]
    Apply(Apply),
    /// Replace resources that exist
    #[command(after_help = "Examples:\n  appliance replace -f hep.yaml")]
    Replace(Write),
    /// Delete resources by file, by name, by label or all of a kind
    #[command(
        override_usage = "appliance delete <KIND> <NAME>... [OPTIONS]\n       appliance delete <KIND> (--all|-l <LABELS>) [--yes] [OPTIONS]\n       appliance delete -f <PATH> [OPTIONS]",
        after_help = "Examples:\n  \
        # By name\n  appliance delete hep eth0 eth1\n\n  \
        # The objects of a file; a resourceVersion in it must be the current one\n  appliance delete -f hep.yaml\n\n  \
        # By label: lists the objects, and deletes them only with --yes\n  appliance delete gnp -l team=web --yes"
    )]
    Delete(Delete),
    /// Show resources
    #[command(
        override_usage = "appliance get [KIND [NAME]...] [OPTIONS]\n       appliance get -f <PATH> [OPTIONS]",
        after_help = "Examples:\n  \
        appliance get hep\n  \
        appliance get hep eth0 -o yaml --export\n  \
        appliance get gnp -o custom-columns=NAME,ORDER --sort-by=.spec.order\n  \
        appliance get hep -l role=webserver -w\n\n\
        With -w, the command prints the objects and then one row for each change, until it is interrupted."
    )]
    Get(Get),
    /// Change part of one resource
    #[command(
        override_usage = "appliance patch <KIND> <NAME> -p <PATCH> [OPTIONS]",
        after_help = "Examples:\n  \
        appliance patch hep eth0 -p '{\"spec\":{\"interfaceName\":\"eth7\"}}'\n  \
        appliance patch gnp web -t json -p '[{\"op\":\"replace\",\"path\":\"/spec/order\",\"value\":10}]'\n\n\
        merge is RFC 7386, json is RFC 6902; strategic is merge with the directives \"$patch\": \"delete\" and\n\
        \"$patch\": \"replace\"."
    )]
    Patch(Patch),
    /// Change one resource in an editor
    #[command(
        override_usage = "appliance edit <KIND> <NAME> [OPTIONS]",
        after_help = "Examples:\n  \
        appliance edit gnp allow-http\n  \
        EDITOR='code --wait' appliance edit gnp allow-http\n\n\
        The editor is $VISUAL, $EDITOR or vi. If the node refuses the change, the editor opens again with the error.\n\
        With --confirm, your text stays in a file unless the change is kept."
    )]
    Edit(Edit),
    /// Set or remove labels of hosts
    #[command(
        override_usage = "appliance label <HOST>... <KEY>=<VALUE>...\n       appliance label <HOST>... <KEY>... --remove",
        after_help = "Examples:\n  \
        appliance label web1 role=web\n  \
        appliance label web1 web2 role=web env=prod\n  \
        appliance label web1 env --remove\n\n  \
        # Something that you have written in YAML, with its kind first\n  appliance label hep eth0 role=database --overwrite\n\n\
        Rules name hosts by their labels, so a label can open and close ports."
    )]
    Label(Label),
    /// Check manifests without contacting a node
    #[command(after_help = "Examples:\n  appliance validate -R -f policies/\n\n\
        Checks fields, names, selectors, ports and addresses. References, for example to a tier, are not checked; use\n\
        `apply --dry-run=server` for that.")]
    Validate(Input),
    /// Print manifests of calicoctl's old format v1 in the current one, without contacting a node
    #[command(after_help = "Examples:\n  appliance convert -f old.yaml > new.yaml\n\n\
        Names that are not valid any more are changed, as calicoctl did: an endpoint is called NODE.NAME.")]
    Convert(Convert),
    /// Show what `apply` would change, or what has changed between two revisions: exit status 0 no difference, 1 a difference,
    /// 2 an error
    #[command(
        override_usage = "appliance diff -f <PATH> [OPTIONS]\n       appliance diff --from <REVISION> [--to <REVISION>]",
        after_help = "Examples:\n  appliance diff -f policies/ && echo nothing to do\n\n  \
        # Which connections and tests the change affects\n  appliance diff -f policies/ --impact\n\n  \
        # What has changed in the last two hours\n  appliance diff --from 2h\n\n\
        The node computes the new objects without writing them, so defaults are not shown as differences."
    )]
    Diff(Diff),
    /// Show the changes of the past, with their authors and reasons
    #[command(
        override_usage = "appliance history [WHAT] [OPTIONS]",
        after_help = "Examples:\n  \
        appliance history\n  \
        appliance history db1\n  \
        appliance history 38\n  \
        appliance history --search 5432\n\n  \
        appliance history --author ana --since 7d\n\n  \
        # The changes of one object in YAML, and one change as YAML\n  appliance history gnp allow-http\n  appliance history 4711 -o yaml\n\n\
        Give a reason for a change with --reason. The history has at least the last 10000 changes of rules."
    )]
    History(History),
    /// Show for each line of an object which change wrote it
    #[command(
        override_usage = "appliance blame <KIND> <NAME> [OPTIONS]",
        after_help = "Examples:\n  appliance blame gnp allow-http"
    )]
    Blame(Blame),
    /// Restore all rules as they were after an earlier change
    #[command(after_help = "Examples:\n  \
        # List what would change\n  appliance rollback 4700 --dry-run\n\n  \
        # Try it for a minute, and ask whether to keep it\n  appliance rollback 4700\n\n  \
        # Restore one policy in YAML as it was two hours ago, without a trial\n  appliance rollback 2h --only gnp/allow-http --now\n\n\
        Everything is restored in one new change, or nothing. The hosts of the cluster and the never-blocked networks stay as they are, and so do workload endpoints, PolicyTests and SafetySettings in YAML.")]
    Rollback(Rollback),
    /// Take back one change, and keep all later ones
    #[command(after_help = "Examples:\n  \
        appliance undo\n  \
        appliance undo 4711 --dry-run\n  \
        appliance undo --now --wait\n\n\
        At a terminal, it takes effect at once unless it could lock anybody out. Otherwise it is a trial of one minute, unless you\n\
        add --now.")]
    Undo(Undo),
    /// Show, confirm or revert a change that is on trial
    #[command(subcommand)]
    Trial(trial::Trial),
    /// Show one object, what it selects, and which hosts enforce it at which revision
    #[command(
        override_usage = "appliance describe <KIND> <NAME>... [OPTIONS]",
        after_help = "Examples:\n  \
        # The policies of an endpoint in their order, and whether its host enforces them\n  appliance describe hep eth0\n\n  \
        # The endpoints that a policy selects\n  appliance describe gnp allow-http\n\n  \
        # The policies that use a set\n  appliance describe globalnetworkset customers"
    )]
    Describe(Describe),
    /// Show whether a client can connect to a server, and which rule decides
    #[command(
        override_usage = "appliance trace <CLIENT> <SERVER:PORT> [OPTIONS]",
        after_help = "Examples:\n  \
        appliance trace 10.0.0.5 db1:5432\n  \
        appliance trace role=web db1:postgresql\n  \
        appliance trace web1 10.0.0.53:53/udp\n\n  \
        # Was it allowed two hours ago?\n  appliance trace 10.0.0.5 host1:ping --at 2h\n\n  \
        # What happens to the real packets, also in other nftables tables?\n  appliance trace 10.0.0.5 host1:443 --live\n\n  \
        # What would change with these manifests in YAML?\n  appliance trace host2 host1:443 -f policies/\n\n\
        No packet is sent. Exit status: 0 allowed, 1 denied, 2 no single answer or an error.\n\n\
        With YAML, each end can also be a HostEndpoint. If a host has the same name, write node/NAME or hep/NAME. The objects of -f replace the\n\
        stored ones only for this answer."
    )]
    Trace(Trace),
    /// Run the cases of PolicyTests: exit status 0 all pass, 1 a case fails, 2 an error
    #[command(after_help = "Examples:\n  \
        # The tests and the policy in these files, without contacting a node\n  appliance test -R -f policies/\n\n  \
        # The same with a report for a CI system\n  appliance test -R -f policies/ -o junit > report.xml\n\n  \
        # The tests and the policy of the cluster\n  appliance test")]
    Test(Test),
    /// End the open connections that the rules deny, on all hosts
    #[command(after_help = "Examples:\n  \
        # List them first\n  appliance sever --dry-run\n\n  \
        # The same as a part of a change\n  appliance deny 5432/tcp --from 10.0.0.9 --sever\n\n\
        Your own SSH sessions, the ports that no rule can close, and the connections of the cluster stay open.")]
    Sever(Sever),
    /// Describe a kind or one of its fields, without contacting a node
    #[command(after_help = "Examples:\n  \
        appliance explain hep\n  \
        appliance explain gnp.spec.ingress.action\n  \
        appliance explain gnp.spec --recursive")]
    Explain(Explain),
    /// Show endpoints per host, and manage the profiles of one endpoint
    #[command(
        override_usage = ENDPOINT_USAGE,
        after_help = "Examples:\n    \
        Show all endpoints belonging to 'host1':\n        $ appliance endpoint show --host=host1\n\n    \
        Add a profile called 'profile-A' to the endpoint a1b2c3d4:\n        \
        $ appliance endpoint a1b2c3d4 profile append profile-A\n\n    \
        The same, if another endpoint has the same name:\n        \
        $ appliance endpoint a1b2c3d4 profile append profile-A --host=host1 --orchestrator=docker --workload=f9e8d7e6\n\n\
        Host endpoints and workload endpoints are both shown. The orchestrator of a host endpoint is `host`, its\n\
        workload is its node, and its endpoint ID is its name. The state is the last one that the node reported: active,\n\
        inactive, error or unknown."
    )]
    Endpoint(EndpointArgs),
    /// Show the state of the cluster and its members, with advice
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Make this host a member of a cluster
    Join(cluster::Join),
    /// Remove this host from its cluster
    Leave(cluster::Leave),
    /// List, promote, demote, restrict and remove members
    #[command(subcommand)]
    Member(cluster::Member),
    /// Transfer leadership to another member
    #[command(subcommand)]
    Leader(cluster::Leader),
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(cluster::Token),
    /// Save, verify and restore snapshots of the cluster
    #[command(subcommand)]
    Snapshot(cluster::Snapshot),
    /// Continue with one member after the quorum is lost permanently
    Recover(cluster::Recover),
    /// Move data from and to Calico
    #[command(subcommand)]
    Datastore(Datastore),
    /// Check the local node and its host, or replace its copy of the data
    #[command(subcommand)]
    Node(cluster::Node),
    /// Show and rotate the certificate authority
    #[command(subcommand)]
    Ca(cluster::Ca),
    /// Write a kubeconfig for a role
    Kubeconfig(cluster::Kubeconfig),
    /// List and revoke the credentials of kubeconfigs
    #[command(subcommand)]
    Credential(cluster::Credential),
    /// Show the version of this command and of the cluster
    #[command(after_help = "Examples:\n  appliance version --client")]
    Version(Version),
    /// Print a completion script for a shell
    #[command(after_help = "Examples:\n  \
        echo 'source <(appliance completion bash)' >> ~/.bashrc\n  \
        echo 'source <(appliance completion zsh)' >> ~/.zshrc\n  \
        echo 'appliance completion fish | source' >> ~/.config/fish/config.fish\n\n\
        The script completes commands, hosts, labels, services, lists, kinds and the names of objects, for `appliance` and `calicoctl`. Do not save it in a\n\
        file: it belongs to this version.")]
    Completion(Completion),
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct EndpointArgs {
    /// `show`, or an endpoint ID followed by `profile append|remove|set|show` and profiles
    #[arg(value_name = "COMMAND")]
    pub(crate) words: Vec<String>,
    /// Filters endpoints on a specific host
    #[arg(long, value_name = "HOSTNAME")]
    pub(crate) host: Option<String>,
    /// Filters endpoints created on a specific orchestrator
    #[arg(long, value_name = "ORCHESTRATOR_ID")]
    pub(crate) orchestrator: Option<String>,
    /// Filters endpoints on a specific workload
    #[arg(long, value_name = "WORKLOAD_ID")]
    pub(crate) workload: Option<String>,
    /// Filters endpoints with a specific endpoint ID
    #[arg(long, value_name = "ENDPOINT_ID")]
    pub(crate) endpoint: Option<String>,
    /// Show additional information
    #[arg(long)]
    pub(crate) detailed: bool,
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Version {
    /// Only the version of this command, without contacting a node
    #[arg(long)]
    pub(crate) client: bool,
    /// Repeat at this interval (10s, 1m) and print changes
    #[arg(long, value_name = "DURATION")]
    pub(crate) poll: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Convert {
    /// File, directory (its .yaml, .yml and .json files) or - for stdin
    #[arg(short = 'f', long, value_name = "PATH")]
    pub(crate) filename: PathBuf,
    /// Read the sub-directories of a directory too
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
    /// Output format: yaml or json
    #[arg(short = 'o', long, value_name = "FORMAT", default_value = "yaml")]
    pub(crate) output: String,
    /// Print objects with invalid values, too
    #[arg(long)]
    pub(crate) ignore_validation: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Completion {
    /// bash, zsh, fish, elvish or powershell
    #[arg(value_name = "SHELL")]
    pub(crate) shell: clap_complete::Shell,
}

impl Args {
    /// The log level that the command line asks for. In the commands that select by labels, `-l` counts only if its value is a log level.
    pub(crate) fn log_level(&self) -> &str {
        let selects = match &self.command {
            Some(Command::Apply(Apply { prune, .. }) | Command::Diff(Diff { prune, .. })) => prune.prune,
            command => matches!(command, Some(Command::Get(_) | Command::Delete(_))),
        };
        let short = self.general.short_log_level.as_deref();
        short.filter(|text| !selects || logging::is_level(text)).unwrap_or(&self.general.log_level)
    }
}

/// The source of the manifests.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Input {
    /// File, directory (its .yaml, .yml and .json files) or - for stdin
    #[arg(short = 'f', long, value_name = "PATH")]
    pub(crate) filename: Option<PathBuf>,
    /// Read the sub-directories of a directory too
    #[arg(short = 'R', long)]
    pub(crate) recursive: bool,
    /// Succeed if the input contains no resources
    #[arg(long)]
    pub(crate) skip_empty: bool,
    /// Namespace of namespaced kinds
    #[arg(short = 'n', long, value_name = "NS")]
    pub(crate) namespace: Option<String>,
}
