//! The subcommands of `appliance ctl` that work on files or on the kernel, without a running node.

use std::path::Path;

use appliance_cli::{Offline, RestoreArgs, TriedModule};
use appliance_cluster::recovery::{reseed, restore};
use appliance_dataplane::{Feature, kernel_features, probe};

pub(crate) const FUNCTIONS: Offline = Offline {
    try_modules,
    inspect: |file| restore::inspect(file).map_err(|error| error.to_string()),
    restore: |RestoreArgs { file, data_dir, node_name, revision_jump }| {
        let options = restore::Options { file, data_dir, node_name, revision_jump };
        restore::restore(&options).map_err(|error| error.to_string())
    },
    reseed: |data_dir| reseed::request_while_stopped(data_dir).map_err(|error| error.to_string()),
};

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
