//! The subcommands of `appliance ctl` that work on files or on the kernel, without a running node.

use std::error::Error;
use std::path::Path;

use appliance_agent::enforce::history_guard;
use appliance_agent::keys::is_policy;
use appliance_cli::{Offline, RestoreArgs, TriedModule};
use appliance_cluster::data_dir::DataDir;
use appliance_cluster::join::switch;
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::recovery::{reseed, restore, snapshot_file};
use appliance_dataplane::{Feature, kernel_features, probe};
use appliance_protocol::members::Switch;
use appliance_protocol::snapshot::Restored;
use appliance_resources::Message;

use crate::config::sources;

pub(crate) const FUNCTIONS: Offline = Offline {
    try_modules,
    network: appliance_host::network::read,
    join: |data_dir, request| join(data_dir, request).map_err(|error| error.to_string()),
    inspect: |file| snapshot_file::describe(file).map_err(|error| error.to_string()),
    restore: |RestoreArgs { file, data_dir, node_name, revision_jump }| {
        let options = restore::Options { file, data_dir, node_name, revision_jump };
        restore_snapshot(&options).map_err(|error| error.to_string())
    },
    reseed: |data_dir| reseed::request_while_stopped(data_dir).map_err(|error| error.to_string()),
};

/// Restores a snapshot, and adds a warning to the result if the node will keep its last rules instead.
fn restore_snapshot(
    options: &restore::Options,
) -> Result<(Restored, Option<Message>), Box<dyn Error + Send + Sync>> {
    // The restore can move the file aside with the old data.
    let policy = restore::records(&options.file, is_policy)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let made = restore::restore(options)?;

    let warning = match sources::load_for_command(Some(options.data_dir.display().to_string())) {
        Err(error) => Some(format!("cannot check what the snapshot would open on this host: {error}").into()),
        Ok(config) if config.no_enforce => None,
        Ok(config) => {
            let files = config.enforcer().guard_files();
            runtime.block_on(history_guard::opened_by_snapshot(&files, &made.node, policy)).map(|opens| {
                Message::from(format!(
                    "this host will keep its last rules, because the snapshot would open: {opens}. "
                ))
                .then("Start the node, and repeat the changes that you need (allow rules first). ")
                .then("If the host still keeps its rules then, run: ")
                .ctl("cluster resume")
            })
        }
    };

    Ok((made, warning))
}

/// Joins a cluster with the data directory of a node that does not run.
fn join(data_dir: Option<String>, request: &Switch) -> Result<String, Box<dyn Error>> {
    let config = sources::load_for_command(data_dir)?;
    let data_dir = DataDir::open(&config.data_dir)?;
    switch::finish(&data_dir)?;
    if !data_dir.member_files()?.is_empty() {
        return Err(format!(
            "the node does not run, and has data in {}: start it (systemctl start appliance), or delete that data with \
             \"appliance reset\". Then repeat this command",
            data_dir.path().display()
        )
        .into());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let addresses = OwnAddresses::choose(
        config.own_hosts(),
        Vec::new(),
        config.api_listen.port(),
        config.peer_listen.port(),
    );
    let settings = config.join_settings(addresses);
    let join = settings.join(data_dir.path(), request);
    let identity = runtime.block_on(join)?;
    switch::finish(&data_dir)?;
    Ok(identity.node_name)
}

/// Tries the kernel modules with the nft in `PATH`, for `node checksystem`.
fn try_modules() -> Result<Vec<TriedModule>, String> {
    let nft = Path::new("nft");
    probe(nft).map_err(|error| error.to_string())?;
    let tried = |(feature, is_there): (Feature, bool)| TriedModule {
        name: feature.module,
        problem: (!is_there).then(|| feature.problem()),
    };
    let modules: Vec<TriedModule> = kernel_features(nft).into_iter().map(tried).collect();
    if modules.is_empty() { Err("nft cannot add a chain of the family inet".to_owned()) } else { Ok(modules) }
}
