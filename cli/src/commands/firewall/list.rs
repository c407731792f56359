//! Reads the file of `-f`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use appliance_resources::rule::cidr::net_text;
use appliance_resources::text;

use super::list_file;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::output::first_names;

/// Upper limit for a file.
const FILE_BYTES_MAX: u64 = 128 * 1024 * 1024;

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
    let mut read = |file: &mut dyn Read| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let size =
        if is_stdin { read(&mut env.stdin) } else { File::open(path).and_then(|mut file| read(&mut file)) };
    if size.map_err(|error| format!("cannot read {name}: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} has more than {FILE_BYTES_MAX} bytes").into());
    }
    if bytes.starts_with(b"\x1f\x8b") || bytes.starts_with(b"PK") {
        return Err(format!("{name} is compressed; unpack it first").into());
    }
    // Comments can have any encoding.
    let text = text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    let mut nets = list_file::parse(&text)
        .map_err(|(line, why)| format!("{name}:{line}: {why}; nothing was changed"))?;
    let private = list_file::private();
    nets.retain(|net| !public_only || !private.iter().any(|private| private.contains(net)));
    if nets.is_empty() {
        // A download that has failed must not empty the list.
        return Err(format!("{name} has no address; nothing was changed").into());
    }
    let own = nets
        .iter()
        .filter(|net| private.iter().any(|private| private.contains(*net) || net.contains(private)));
    let own = first_names(own.map(net_text), NAMED_MAX);
    if !own.is_empty() {
        env.console.warn(&format!("{name} has private or reserved networks, which your own machines may use: {own}; --public-only leaves them out"));
    }
    Ok(nets.iter().map(net_text).collect())
}
