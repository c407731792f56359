//! `appliance install`: installs the running binary with its files, adapts the units to the data directory, and starts the node.
//!
//! With a package, the files are there already, and only the rest is done.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use appliance_cluster::data_dir::files::{cannot, write_with_mode};
use appliance_cluster::data_dir::{DataDir, node_identity, refuse_foreign};
use appliance_resources::Message;
use serde_json::{Value, json};

use super::files::{self, DROP_INS};
use super::system;
use crate::config::layers::CONFIG_FILE;
use crate::config::setting::Source;
use crate::config::sources;
use crate::config::table::DATA_DIR;
use crate::terminal::{CommandError, Terminal, check_root};

const PACKAGE_BINARY: &str = "/usr/bin/appliance";

const UNITS: [&str; 2] = ["appliance-firewall.service", "appliance.service"];

/// The arguments of `install`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    # From the tarball, or after `cargo install`; the same command upgrades\n  sudo ./appliance install\n\n  \
    # Use another data directory, also with a package\n  appliance install --data-dir /srv/appliance\n\n\
    An existing configuration file is kept. The policy stays in force while the node restarts.")]
pub(crate) struct InstallArgs {
    /// Folder for bin/, lib/systemd/ and share/
    #[arg(long, value_name = "DIR", default_value = "/usr/local")]
    prefix: PathBuf,
    /// Add this data directory to the configuration file
    #[arg(long, value_name = "DIR", conflicts_with = "root")]
    data_dir: Option<String>,
    /// Only write the files, below this folder; for packages and images
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

/// `command` is the command line of the binary, for the manual.
pub(crate) fn run(
    args: InstallArgs,
    command: clap::Command,
    terminal: &mut Terminal,
) -> Result<Value, CommandError> {
    plain_path(&args.prefix)?;
    // A strict umask of root would hide the program and its manual from other users.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    if let Some(root) = &args.root {
        write_files(root, &args.prefix, command)?;
        return Ok(json!({"changed": true, "isRunning": false}));
    }

    check_root()?;
    let has_package = system::run("dpkg-query", &["--search", PACKAGE_BINARY]).is_ok()
        || system::run("rpm", &["--query", "--file", PACKAGE_BINARY]).is_ok();
    check_host(has_package, &args.prefix)?;
    let (data_dir, is_new_setting) = choose_data_dir(args.data_dir)?;

    if !has_package {
        write_files(Path::new("/"), &args.prefix, command)?;
    }
    if is_new_setting {
        let text = fs::read_to_string(CONFIG_FILE).map_err(cannot("read", Path::new(CONFIG_FILE)))?;
        write(Path::new(CONFIG_FILE), format!("{text}\ndata-dir: {data_dir}\n").as_bytes(), 0o600)?;
    }

    adapt_units(&data_dir)?;
    system::run("systemctl", &[&["enable"][..], &UNITS].concat())?;
    if !system::systemd_runs() {
        terminal.print("Installed. systemd does not run here, so the node starts at the next boot.");
        return Ok(json!({"changed": true, "isRunning": false}));
    }

    system::run("systemctl", &["daemon-reload"])?;
    system::run("systemctl", &["restart", "appliance.service"]).map_err(|_| {
        "the node does not start; the kernel keeps its last rules. `journalctl -u appliance` has the reason. To go back \
         to an earlier version, run `install` with its binary"
    })?;
    terminal.print(
        Message::from(format!("Installed. The node runs, with its data in {data_dir}. Next: "))
            .ctl("cluster status"),
    );
    Ok(json!({"changed": true, "isRunning": true}))
}

/// Refuses a host on which the installation would not take effect.
fn check_host(has_package: bool, prefix: &Path) -> Result<(), CommandError> {
    if has_package && std::env::current_exe()? != Path::new(PACKAGE_BINARY) {
        return Err(format!(
            "the package is installed; upgrade it with apt or dnf, or run {PACKAGE_BINARY} install"
        )
        .into());
    }
    if system::run("systemctl", &["--version"]).is_err() {
        return Err("this host has no systemd; let its init system start `appliance run`, as docs/start/installation.md describes".into());
    }
    let copies: Vec<String> = UNITS.iter().map(|unit| format!("/etc/systemd/system/{unit}")).collect();
    if copies.iter().any(|copy| Path::new(copy).is_file()) {
        let copies = copies.join(" ");
        return Err(format!("units from an earlier installation, or masked ones, would hide the new ones; first run: rm -f {copies}").into());
    }
    let systemd_finds_units =
        has_package || ["/usr", "/usr/local"].iter().any(|known| prefix == Path::new(known));
    if !systemd_finds_units {
        return Err("systemd finds units only with --prefix /usr or /usr/local".into());
    }
    Ok(())
}

/// Returns the data directory, and whether the configuration file does not have it yet.
fn choose_data_dir(flag: Option<String>) -> Result<(String, bool), CommandError> {
    let config = sources::load_for_service()?;
    let configured = plain_path(&config.data_dir)?;
    let wanted = flag.map_or_else(|| Ok(configured.clone()), |flag| plain_path(Path::new(&flag)))?;
    let is_new_setting = wanted != configured;
    if is_new_setting && config.values.0["data-dir"].source != Source::Default {
        return Err(format!(
            "{CONFIG_FILE} has data-dir: {configured}; change it there, and leave out --data-dir"
        )
        .into());
    }
    if Path::new(&wanted).exists() {
        refuse_foreign(Path::new(&wanted))?;
    }

    let drop_in = fs::read_to_string(DROP_INS[0]).unwrap_or_default();
    let old = files::data_dir_in(&drop_in).unwrap_or(DATA_DIR);
    // Without its data, the node would form a new cluster, and the boot unit would find no policy.
    let leaves_data_behind = old != wanted
        && node_identity::load(Path::new(old))?.is_some()
        && !DataDir::exists(Path::new(&wanted));
    if leaves_data_behind {
        return Err(format!(
            "the data of the node is in {old}; copy it, so that the host has its policy if it reboots meanwhile:\n  \
             systemctl stop appliance && cp -a {old}/. {wanted} && appliance install --data-dir {wanted} && rm -r {old}/*"
        )
        .into());
    }
    Ok((wanted, is_new_setting))
}

/// The path without a final slash, if units and shell commands can have it without quoting.
fn plain_path(path: &Path) -> Result<String, CommandError> {
    let text = PathBuf::from_iter(path.components()).display().to_string();
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-+@".contains(letter);
    match text.starts_with('/') && text.len() > 1 && text.chars().all(is_plain) && !text.contains("/..") {
        true => Ok(text),
        false => Err(format!("{text:?} must be an absolute path of letters, digits and / . _ - + @, because the units contain it").into()),
    }
}

fn write_files(root: &Path, prefix: &Path, command: clap::Command) -> Result<(), CommandError> {
    let in_root = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    let binary = std::env::current_exe()?;
    write(
        &in_root(&prefix.join("bin/appliance")),
        &fs::read(&binary).map_err(cannot("read", &binary))?,
        0o755,
    )?;
    for (path, content) in files::below(prefix, command)? {
        write(&in_root(&path), &content, 0o644)?;
    }
    let config = in_root(Path::new(CONFIG_FILE));
    if !config.exists() {
        // An operator may add a join token.
        write(&config, files::config().as_bytes(), 0o600)?;
    }
    Ok(())
}

/// Creates the data directory, and writes the drop-ins that the units need for it. The default directory needs none.
fn adapt_units(data_dir: &str) -> Result<(), CommandError> {
    // The unit cannot create it, and does not start without it.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(data_dir)
        .map_err(cannot("create", Path::new(data_dir)))?;
    for (path, text) in DROP_INS.map(Path::new).into_iter().zip(files::drop_ins(data_dir)) {
        if data_dir != DATA_DIR {
            write(path, text.as_bytes(), 0o644)?;
        } else if path.exists() {
            fs::remove_file(path).map_err(cannot("remove", path))?;
        }
    }
    Ok(())
}

/// Replaces a file, and creates its folder if necessary.
fn write(path: &Path, content: &[u8], mode: u32) -> Result<(), CommandError> {
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(cannot("write", path))?;
    Ok(write_with_mode(path, content, mode)?)
}

#[test]
fn path_for_the_units_needs_no_quoting() {
    assert_eq!(plain_path(Path::new("/srv//appliance-1/")).unwrap(), "/srv/appliance-1");
    for path in ["data", "/", "/my data", "/a%n", "/a:b", "/srv/../etc", "/a\nExecStart=x"] {
        assert!(plain_path(Path::new(path)).is_err(), "{path}");
    }
}
