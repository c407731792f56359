//! The parsers of `ctl` without files and without a cluster, for the fuzz targets of the binary.

use std::path::{Path, PathBuf};

use appliance_planner::list_file;
use time::OffsetDateTime;

use crate::args::ConnectionFlags;
pub use crate::commands::{convert_text, read_export};
use crate::config::{self, EnvironmentVariables};
use crate::{duration, past};

/// Reads a file as a kubeconfig and as a `calicoctl.cfg`. The files that it names have the same content.
pub fn read_connection(bytes: &[u8]) {
    let path = PathBuf::from("file");
    let read = |wanted: &Path| match wanted.ends_with("calicoctl.cfg") {
        true => Err(std::io::ErrorKind::NotFound.into()),
        false => Ok(bytes.to_vec()),
    };
    for (kubeconfig, config) in [(Some(path.clone()), None), (None, Some(path))] {
        let flags = ConnectionFlags { socket: None, server: None, kubeconfig, config };
        let _ = config::resolve(&flags, &EnvironmentVariables::default(), &read);
    }
}

/// Reads an argument as a duration and as a time.
pub fn read_argument(text: &str) {
    let _ = (duration::parse(text), past::parse_time(text, OffsetDateTime::UNIX_EPOCH));
}

/// Reads a file as a list, and returns its networks, one in each line.
pub fn read_list(bytes: &[u8]) -> Option<String> {
    let file = list_file::parse(bytes, 16 * 1024 * 1024).ok()?;
    Some(file.nets.iter().map(|net| format!("{net}\n")).collect())
}
