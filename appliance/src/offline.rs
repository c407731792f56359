//! The subcommands of `appliance ctl` that work on files or on the kernel, without a running node.

use std::error::Error;
use std::path::Path;

use appliance_cli::{Offline, RestoreArgs, TriedModule};
use appliance_cluster::data_dir::{DataDir, layout};
use appliance_cluster::join::switch;
use appliance_cluster::peers::own_addresses::OwnAddresses;
use appliance_cluster::recovery::{reseed, restore};
use appliance_dataplane::{Feature, TABLE, filtered_endpoints, kernel_features, probe, saved_ruleset};
use appliance_protocol::members::Switch;

use crate::config::sources;

pub(crate) const FUNCTIONS: Offline = Offline {
    try_modules,
    network: appliance_host::network::read,
    join: |data_dir, request| join(data_dir, request).map_err(|error| error.to_string()),
    inspect: |file| restore::inspect(file).map_err(|error| error.to_string()),
    restore: |RestoreArgs { file, data_dir, node_name, revision_jump }| {
        let options = restore::Options { file, data_dir, node_name, revision_jump };
        restore::restore(&options).map_err(|error| error.to_string())
    },
    reseed: |data_dir| reseed::request_while_stopped(data_dir).map_err(|error| error.to_string()),
};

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
    // A disk image has the saved ruleset, but nothing has loaded it yet.
    if !request.discard
        && !config.no_enforce
        && (saved_ruleset::filters_endpoints(&data_dir.join(layout::DATAPLANE))
            || !runtime.block_on(filtered_endpoints::in_kernel(&config.nft, TABLE))?.is_empty())
    {
        return Err(switch::STILL_CLOSED.into());
    }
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
