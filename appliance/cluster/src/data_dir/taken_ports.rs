//! Remembers which of the node's own ports, such as 6443, another program was using when the node wanted to listen. The node does not
//! listen on such a port again, so that it cannot take the port from that program by starting first after a reboot.
//!
//! Each port has an empty file, which the operator can delete. The files describe the host and not the member, so they stay after a
//! join, a recovery and a reset without `--open`.

use std::path::{Path, PathBuf};

use appliance_planner::text::quoted;

use super::files::{self, FileError};
use super::layout;

/// The name of the alarm about the ports that the node has left to other programs.
pub const ALARM: &str = "ports";

/// The name of the alarm about the programs that have a port of the node at another address.
pub const SHARED_ALARM: &str = "shared-ports";

/// Marks a port as taken by another program, so that the node does not listen on it.
pub fn add(data_dir: &Path, port: u16) -> Result<(), FileError> {
    files::create_directory(&data_dir.join(layout::DATAPLANE))?;
    files::write(&path(data_dir, port), b"")
}

pub fn contains(data_dir: &Path, port: u16) -> bool {
    path(data_dir, port).exists()
}

/// The shell command after which the next start of the node uses the port again.
pub fn removal_command(data_dir: &Path, port: u16) -> String {
    format!("rm {}", quoted(&path(data_dir, port).to_string_lossy()))
}

fn path(data_dir: &Path, port: u16) -> PathBuf {
    data_dir.join(layout::DATAPLANE).join(format!("{}{port}", layout::TAKEN_PORT_PREFIX))
}

#[test]
fn port_stays_taken_after_a_reset() {
    let directory = tempfile::tempdir().expect("tempdir");
    let data_dir = super::DataDir::open(&directory.path().join("my data")).expect("opens");
    add(data_dir.path(), 6443).expect("written");

    data_dir.reset().expect("reset");
    assert!(contains(data_dir.path(), 6443) && !contains(data_dir.path(), 2380));
    assert!(removal_command(data_dir.path(), 6443).ends_with("/my data/dataplane/taken-port-6443'"));
}
