//! The functions with which commands such as `snapshot restore` work on the files of the store or on the kernel, without a running node.
//!
//! The binary passes them in, so that this crate does not depend on the store.

use std::path::{Path, PathBuf};

use appliance_host::sockets::connections::TcpConnection;
use appliance_protocol::admin_plan::AdminPlan;
use appliance_protocol::members::Switch;
use appliance_protocol::snapshot::{KeptHost, Restored, SnapshotSummary};
use appliance_resources::Message;
use appliance_resources::network::HostNetwork;

use crate::client::route::Permit;

/// The new cluster, and a warning if this host may keep its last rules.
type Restoration = (Restored, Option<Message>);

/// The arguments are the data directory and the request. The result is the node name.
type Join = fn(&dyn Permit, Option<String>, &Switch) -> Result<String, String>;

/// The table of these functions. Their errors are plain text, because `ctl` only prints them.
#[derive(Clone, Copy, Debug)]
pub struct Offline {
    /// Verifies a whole snapshot file.
    pub inspect: fn(&Path) -> Result<SnapshotSummary, String>,
    /// Compares the last rules of this host with those after a join or a restore. It must be called outside of a runtime.
    pub plan: fn(StoppedChange, Logins) -> Result<AdminPlan, String>,
    /// Checks the arguments of a restore that keeps the members, and lists the hosts that it would admit. `None` for another restore.
    pub kept_hosts: fn(RestoreArgs) -> Result<Option<Vec<KeptHost>>, String>,
    /// Creates a data directory from a snapshot.
    pub restore: fn(&dyn Permit, RestoreArgs) -> Result<Restoration, String>,
    /// Writes a reseed request into the data directory of a stopped node. Returns the message for the operator.
    pub reseed: fn(&Path) -> Result<String, String>,
    /// Joins a cluster with a data directory that has no member yet, and returns the node name. Without a directory, it uses the one in the
    /// settings. It must be called outside of a runtime.
    pub join: Join,
    /// Tries the kernel modules that the rules use. The error says why nft does not work.
    pub try_modules: fn() -> Result<Vec<TriedModule>, String>,
    /// Reads the interfaces and routes of this host.
    pub network: fn() -> std::io::Result<HostNetwork>,
}

/// A change of this host while its node is stopped.
pub enum StoppedChange {
    /// `join`.
    Join {
        /// The data directory; `None` for the one in the settings.
        data_dir: Option<String>,
        /// The request.
        request: Switch,
    },
    /// `snapshot restore`.
    Restore(RestoreArgs),
}

/// How the operator has logged in to this host.
#[derive(Debug, Default)]
pub struct Logins {
    /// The SSH connections that count as the operator's.
    pub sessions: Vec<TcpConnection>,
    /// Without a session: the ports of the SSH server.
    pub ssh_ports: Vec<u16>,
    /// The ports of the programs whose tun devices carry the sessions, in the text form of `TunPorts`.
    pub tun_ports: Option<String>,
}

/// The arguments of `snapshot restore`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreArgs {
    /// The snapshot file.
    pub file: PathBuf,
    /// The data directory to create. The data of a stopped node in it is moved aside.
    pub data_dir: PathBuf,
    /// The name of the new node; by default the host name.
    pub node_name: Option<String>,
    /// How many revisions are skipped after the highest known one.
    pub revision_jump: u64,
    /// The file with the seal key, if the members are kept.
    pub seal_key: Option<PathBuf>,
    /// The members that are not kept.
    pub leave_out: Vec<String>,
}

/// A kernel module that the rules use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriedModule {
    /// Its name.
    pub name: &'static str,
    /// What does not work, if the kernel lacks it.
    pub problem: Option<String>,
}
