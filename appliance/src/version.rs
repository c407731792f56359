//! The version of this binary, the kernel and nft: printed by `appliance version` and logged at start.

use std::path::Path;

use appliance_cluster::{VERSION, host};
use serde_json::{Value, json};

use crate::terminal::Terminal;

/// The commit of the build, or `unknown`.
pub(crate) const COMMIT: &str = env!("APPLIANCE_BUILD_COMMIT");

/// The target triple of the build.
pub(crate) const TARGET: &str = env!("APPLIANCE_BUILD_TARGET");

/// Prints the result of `appliance version`, and returns its fields.
pub(crate) fn print(nft: &Path, terminal: &mut Terminal) -> Value {
    let nft = match appliance_dataplane::probe(nft) {
        Ok(version) => version.to_string(),
        Err(error) => format!("not usable ({error})"),
    };
    let kernel = host::kernel();

    terminal.print(format!(
        "appliance {VERSION}\ncommit    {COMMIT}\ntarget    {TARGET}\nkernel    {kernel}\nnft       {nft}"
    ));
    json!({"version": VERSION, "commit": COMMIT, "target": TARGET, "kernel": kernel, "nft": nft})
}
