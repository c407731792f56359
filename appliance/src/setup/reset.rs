//! `appliance reset`: deletes the identity, the keys and the store of this node. The last ruleset stays, unless the host is to be open.

use std::fs;
use std::path::{Path, PathBuf};

use appliance_cluster::data_dir::files::{self, cannot};
use appliance_cluster::data_dir::{DataDir, DataDirError, consent, layout, node_identity};
use appliance_cluster::peers::peers_file;
use appliance_dataplane::saved_ruleset::{FALLBACK_FILE, RULESET_FILE};
use appliance_dataplane::{TABLE, filtered_endpoints};
use appliance_resources::Message;
use serde_json::{Value, json};

use super::system;
use crate::config::sources;
use crate::config::table::BOOT_FOLDER;
use crate::node::failed_start;
use crate::terminal::{CommandError, Terminal, check_root};

/// The warnings for a gateway.
const NAT_ENDS: &str = "the port forwards and the masquerading of this host end, so the machines behind it lose those connections";
const NAT_ENDS_AT_BOOT: &str = "the port forwards and the masquerading of this host end at the next boot, unless net.ipv4.ip_forward \
    is set, or a node runs here and keeps these rules, as it does while it waits to join a cluster";

const IMAGE_IS_READY: &str = "The data of the node is deleted. This host, and each copy of its disk, keeps its last rules until it has \
    joined a cluster that protects it. Write the settings join and token, and do not start the node again before you copy the disk.";

/// The arguments of `reset`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    # To leave a cluster that is lost\n  appliance reset\n\n  \
    # Before a disk image is made from a protected host\n  appliance reset --for-image\n\n  \
    # Start again as after the installation\n  appliance reset --open --yes && systemctl start appliance\n\n\
    It stops the service, and does not start it again. It does not tell the cluster: use `appliance leave` first.")]
pub(crate) struct ResetArgs {
    /// Also delete the last policy, so that this host accepts all traffic
    #[arg(long)]
    open: bool,
    /// Keep the last policy only until a cluster protects this host, so that a device is closed from its first boot
    #[arg(long, conflicts_with = "open")]
    for_image: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// The data directory of the node [default: as for `appliance run`]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

pub(crate) fn run(args: ResetArgs, terminal: &mut Terminal) -> Result<Value, CommandError> {
    check_root()?;
    let config = sources::load_for_command(args.data_dir)?;
    let path = &config.data_dir;
    let boot_folder =
        if is_used_by_service(path) { Some(Path::new(BOOT_FOLDER)) } else { config.boot_folder.as_deref() };
    if !DataDir::exists(path) && !boot_folder.is_some_and(|folder| folder.join(FALLBACK_FILE).exists()) {
        return Err(
            format!("no node has used {}; name its data directory with --data-dir", path.display()).into()
        );
    }
    if args.for_image && !is_protected(&config.nft)? {
        let problem = "nothing was changed: this host is not protected, so the devices would be open until they join. First run: ";
        return Err(Message::from(problem).mention("protect").to_string().into());
    }

    if has_nat(&config.nft) {
        terminal.warn(if args.open { NAT_ENDS } else { NAT_ENDS_AT_BOOT });
    }
    match args.yes {
        true => terminal.print(describe(path, args.open)),
        false => confirm(&describe(path, args.open).to_string(), terminal)?,
    }

    // Stop the service even if it fails at each start. After the reset its next start would succeed, and write a new identity.
    if is_used_by_service(path) {
        system::run("systemctl", &["stop", "appliance.service"])?;
    }
    let data_dir = DataDir::open(path).map_err(|error| match error {
        DataDirError::Locked { process, .. } => {
            format!("a node runs in {} as process {process}; stop it first", path.display())
        }
        error => error.to_string(),
    })?;

    data_dir.reset()?;
    failed_start::clear(&config);
    if args.for_image {
        consent::give_for_image(data_dir.path())?;
    }
    if args.open {
        // Delete the saved rulesets, which the next boot would load, and then the rules in the kernel.
        let saved = data_dir.join(layout::DATAPLANE);
        if saved.exists() {
            fs::remove_dir_all(&saved).map_err(cannot("remove", &saved))?;
        }
        // The boot folder itself can be the mount point of a container.
        if let Some(folder) = boot_folder {
            files::remove(&folder.join(RULESET_FILE))?;
            files::remove(&folder.join(FALLBACK_FILE))?;
        }
        appliance_host::forwarding::switch_off_own()
            .map_err(|error| format!("cannot switch off the forwarding for NAT: {error}"))?;

        // A table that does not exist cannot be deleted.
        system::run(&config.nft, &[&format!("add table inet {TABLE}; delete table inet {TABLE}")])?;
    }

    remove_rules_in_iptables(terminal);
    terminal.print(if args.for_image { IMAGE_IS_READY.into() } else { describe_result(args.open) });
    Ok(json!({"changed": true, "dataDir": path.display().to_string(), "isOpen": args.open}))
}

fn is_protected(nft: &Path) -> Result<bool, CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;

    Ok(!runtime.block_on(filtered_endpoints::closed_in_kernel(nft, TABLE))?.is_empty())
}

/// Whether our table in the kernel has a chain for NAT.
fn has_nat(nft: &Path) -> bool {
    let listing = system::run(nft, &["--terse", "list", "table", "inet", TABLE]);

    listing.is_ok_and(|listing| listing.contains("type nat hook"))
}

/// Removes the rules of `--past-docker` from iptables. The data is deleted already, so a failure is only reported.
fn remove_rules_in_iptables(terminal: &mut Terminal) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let problems = runtime.and_then(|runtime| runtime.block_on(appliance_host::past_docker::remove()));

    for problem in problems.unwrap_or_else(|error| vec![format!("cannot check iptables: {error}")]) {
        terminal.warn(&problem);
    }
}

fn describe_result(open: bool) -> Message {
    let deleted = Message::from("The data of the node is deleted. ");
    let start = "\nAfter the join, or to use this host alone: systemctl start appliance";
    if open {
        return deleted
            .then("This host accepts all traffic. To join a cluster: ")
            .ctl("join HOST:6443")
            .then(start);
    }

    deleted
        .then("This host keeps its last rules, also after a reboot. To join a cluster, ")
        .then(
            "create a token there (with --label, unless that cluster already protects this host), then run: ",
        )
        .ctl("join HOST:6443")
        .then("\nAfter the join: systemctl start appliance")
}

/// Whether the systemd service exists on this host, and has `path` as its data directory.
fn is_used_by_service(path: &Path) -> bool {
    let is_same = |other: PathBuf| other.canonicalize().ok() == path.canonicalize().ok();
    system::systemd_runs()
        && sources::load_for_service().is_ok_and(|service| is_same(service.data_dir))
        && system::run("systemctl", &["cat", "appliance.service"]).is_ok()
}

/// Says what the reset deletes, for the confirmation. A damaged identity does not prevent a reset.
fn describe(path: &Path, open: bool) -> Message {
    let cluster = match node_identity::load(path).ok().flatten() {
        Some(identity) if identity.removed => Message::default(),
        Some(identity) if !peers_file::load_others(path, &identity).is_empty() => Message::from(format!(
            "\n{} is still a member. Unless it leaves first, run ",
            identity.node_name
        ))
        .mention(format!("member remove {}", identity.node_name))
        .then(" on another member.").then(" You need neither if this host is a copy of that member, or is about to join a cluster that you have restored from a backup."),
        _ => "\nNo other member is known, so this may be the only copy of the policy.".into(),
    };
    let state = if open {
        Message::from("This host will accept all traffic.")
    } else {
        Message::from("This host keeps its last rules.")
    };

    Message::from(format!("This deletes the objects, keys and snapshots in {}. ", path.display()))
        .then(state)
        .then(cluster)
        .then("\nThis is not `ufw reset`. To open the ports and keep the cluster, use `appliance unprotect`.")
}

fn confirm(question: &str, terminal: &Terminal) -> Result<(), CommandError> {
    match terminal.ask(&format!("{question}\nContinue? Type yes: ")).as_deref() {
        None => Err(format!("{question}\nnothing was changed: confirm with --yes").into()),
        Some("yes" | "y") => Ok(()),
        _ => Err("nothing was changed".into()),
    }
}
