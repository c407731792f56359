//! The version of this binary, the kernel and nft: printed by `appliance version` and logged at start.

use std::path::Path;

use appliance_cluster::{VERSION, host};

/// The commit of the build, or `unknown`.
pub(crate) const COMMIT: &str = env!("APPLIANCE_BUILD_COMMIT");

/// The target triple of the build.
pub(crate) const TARGET: &str = env!("APPLIANCE_BUILD_TARGET");

/// The output of `appliance version`.
pub(crate) fn report(nft: &Path) -> String {
    let nft = match appliance_dataplane::probe(nft) {
        Ok(version) => version.to_string(),
        Err(error) => format!("not usable ({error})"),
    };
    format!(
        "appliance {VERSION}\ncommit    {COMMIT}\ntarget    {TARGET}\nkernel    {}\nnft       {nft}",
        host::kernel()
    )
}
