//! Reads the sources of the configuration: flags, environment variables and the configuration file.

use std::io;
use std::path::Path;

use appliance_cluster::data_dir::files::{self, FileError, cannot};

use crate::config::flags::RunArgs;
use crate::config::settings::{CONFIG_FILE, ENVIRONMENT_PREFIX, Layers};
use crate::config::{self, Config, ConfigError};

/// Why the configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("{0}; set the configuration file with --config")]
    File(#[from] FileError),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Loads the configuration of this process.
pub(crate) fn load(args: RunArgs) -> Result<Config, LoadError> {
    let with_our_prefix = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        let name = name.into_string().ok().filter(|name| name.starts_with(ENVIRONMENT_PREFIX))?;
        Some((name, value.to_string_lossy().into_owned()))
    };
    let environment = std::env::vars_os().filter_map(with_our_prefix).collect();
    let path = args.config.as_deref().unwrap_or(CONFIG_FILE);
    let bytes = files::read(Path::new(path))?;
    if bytes.is_none() && args.config.is_some() {
        return Err(cannot("read", Path::new(path))(io::ErrorKind::NotFound.into()).into());
    }
    let file = bytes.map(|bytes| (path.to_owned(), bytes));
    Ok(config::resolve(&Layers { flags: args.flags, environment, file })?)
}
