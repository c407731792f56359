//! Entry points for the fuzz targets. Each feeds arbitrary input to a parser of `ctl`, without files and without a cluster.

use std::path::{Path, PathBuf};

use appliance_importer::{Host, Switch, System, read_file, translate};
use appliance_planner::list_file;
use appliance_resources::protection::Scope;
use time::OffsetDateTime;

use crate::args::ConnectionFlags;
use crate::commands::past;
pub use crate::commands::{convert_text, read_export};
use crate::config::{self, EnvironmentVariables};
use crate::duration;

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
    let file = list_file::parse(bytes, 16 * 1024 * 1024, list_file::BadLines::Refuse).ok()?;
    Some(file.nets.iter().map(|net| format!("{net}\n")).collect())
}

/// Imports the bytes as a file, as each file beside it, and as the output of each program.
pub fn import(bytes: &[u8]) {
    let host = Host { to: "h".to_owned(), ssh_ports: [22].into(), is_whole_cluster: true, ..Host::default() };
    let system = Everywhere(bytes);
    for firewall in ["rules.v4", SCRIPT].into_iter().flat_map(|name| read_file(&system, Path::new(name))) {
        let _ = translate(&firewall, &host);
        let _ = Switch::new(&firewall, &[], Path::new("/")).add_steps(
            &firewall,
            &system,
            &host.network,
            &Scope::default(),
        );
    }
}

/// The file name for which the importer runs nft, so that the bytes are parsed as the output of nft.
const SCRIPT: &str = "nftables.conf";

/// A fake host that returns the same bytes for every file and every program.
struct Everywhere<'a>(&'a [u8]);

impl System for Everywhere<'_> {
    fn read(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        Ok(if path == Path::new(SCRIPT) { b"table t".to_vec() } else { self.0.to_vec() })
    }

    fn list(&self, folder: &Path) -> std::io::Result<Vec<PathBuf>> {
        Ok(vec![folder.join("a")])
    }

    fn run(&self, _: &str, _: &[&str], _: &str) -> std::io::Result<String> {
        Ok(String::from_utf8_lossy(self.0).into_owned())
    }
}
