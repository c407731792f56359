//! Reads the sources of the configuration: flags, environment variables and the configuration file.

use std::io;
use std::path::Path;

use appliance_cluster::data_dir::files::{self, FileError, cannot};

use crate::config::flags::RunArgs;
use crate::config::layers::{CONFIG_FILE, ENVIRONMENT_PREFIX, Layers};
use crate::config::{self, Config};

/// Loads the configuration of this process.
pub(crate) fn load(args: RunArgs) -> Result<Config, String> {
    let with_our_prefix = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        let name = name.into_string().ok().filter(|name| name.starts_with(ENVIRONMENT_PREFIX))?;
        Some((name, value.to_string_lossy().into_owned()))
    };
    let environment = std::env::vars_os().filter_map(with_our_prefix).collect();
    let path = args.config.as_deref().unwrap_or(CONFIG_FILE);
    let unreadable = |error: FileError| format!("{error}; set the configuration file with --config");
    let bytes = files::read(Path::new(path)).map_err(unreadable)?;
    if bytes.is_none() && args.config.is_some() {
        return Err(unreadable(cannot("read", Path::new(path))(io::ErrorKind::NotFound.into())));
    }
    let file = bytes.map(|bytes| (path.to_owned(), bytes));
    config::resolve(&Layers { flags: args.flags, environment, file })
}
