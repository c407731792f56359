//! Reads the file of `-f`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use appliance_planner::list_file;
use appliance_planner::nets::NetSet;
use appliance_resources::rule::cidr::net_text;

use crate::environment::Environment;
use crate::exit::CommandError;
use crate::output::first_names;

/// Upper limit for a file.
const FILE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Entries that a message names.
const NAMED_MAX: usize = 3;

/// The networks in a file.
pub(super) fn read(
    env: &mut Environment,
    path: &Path,
    public_only: bool,
) -> Result<Vec<String>, CommandError> {
    let is_stdin = path == Path::new("-");
    let (name, mut bytes) =
        (if is_stdin { "standard input".to_owned() } else { path.display().to_string() }, Vec::new());
    let mut read = |file: &mut dyn Read| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    let size =
        if is_stdin { read(&mut env.stdin) } else { File::open(path).and_then(|mut file| read(&mut file)) };
    size.map_err(|error| format!("cannot read {name}: {error}"))?;
    let file = list_file::parse(&bytes, FILE_BYTES_MAX)
        .map_err(|error| format!("{}; nothing was changed", error.describe(&name)))?;
    if let Some(warning) = file.warning {
        env.console.warn(&format!("{name} {warning}"));
    }
    let private = NetSet::private();
    let nets = if public_only { private.remove_from(file.nets) } else { file.nets };
    if nets.is_empty() {
        return Err(format!("{name} has no address that is public; nothing was changed").into());
    }
    let own = nets.iter().filter(|net| private.overlaps(net));
    let own = first_names(own.map(net_text), NAMED_MAX);
    if !own.is_empty() {
        env.console.warn(&format!("{name} has private or reserved networks, which your own machines may use: {own}; --public-only leaves them out"));
    }
    Ok(nets.iter().map(net_text).collect())
}
