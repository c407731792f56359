//! Runs the iptables programs of the host. The node changes the tables of iptables only through them, because a rule that nft writes
//! there can make a table unreadable for iptables, and so for Docker.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use appliance_resources::address::Family;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

/// After this time, the program is killed. It includes the wait for the lock of iptables-legacy.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Characters of the program's standard error that are kept for the report.
const STDERR_MAX: usize = 300;

/// The lock of iptables-legacy, and the variable that names another file for it.
const LOCK_FILE: &str = "/run/xtables.lock";
const LOCK_VARIABLE: &str = "XTABLES_LOCKFILE";

/// One of the four separate rulesets of iptables.
#[derive(Clone, Copy)]
pub(crate) struct Iptables {
    pub(crate) family: Family,
    pub(crate) is_legacy: bool,
}

impl Iptables {
    pub(crate) const ALL: [Iptables; 4] = [
        Iptables { family: Family::V4, is_legacy: false },
        Iptables { family: Family::V6, is_legacy: false },
        Iptables { family: Family::V4, is_legacy: true },
        Iptables { family: Family::V6, is_legacy: true },
    ];

    pub(crate) fn name(self) -> &'static str {
        self.family.select("iptables", "ip6tables")
    }

    /// The table `filter`, as commands.
    pub(crate) async fn list(self) -> io::Result<String> {
        self.run("", "-S", "").await
    }

    /// Makes all changes of a script, or none.
    pub(crate) async fn restore(self, script: &str) -> io::Result<()> {
        self.run("-restore", "--noflush", script).await.map(drop)
    }

    async fn run(self, suffix: &str, flag: &str, input: &str) -> io::Result<String> {
        let backend = if self.is_legacy { "legacy" } else { "nft" };
        let plain_name = format!("{}{suffix}", self.name());

        // A distribution with only one backend may have only the plain name.
        let child = match spawn(&format!("{}-{backend}{suffix}", self.name()), flag) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => spawn(&plain_name, flag),
            child => child,
        };
        let child = child.map_err(|error| io::Error::other(format!("cannot run {plain_name}: {error}")))?;

        let result = tokio::time::timeout(TIME_LIMIT, output(child, input)).await;
        let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        result.map_err(|error| io::Error::other(format!("{plain_name} has failed: {error}")))
    }
}

/// Whether a set of ipset is known to have this address.
#[expect(clippy::disallowed_methods, reason = "the sets of iptables are no part of nf_tables")]
pub(crate) async fn set_contains(set: &str, address: IpAddr) -> bool {
    let mut command = Command::new("ipset");
    command.args(["-quiet", "test", set, &address.to_string()]).stderr(Stdio::null()).kill_on_drop(true);

    matches!(tokio::time::timeout(TIME_LIMIT, command.status()).await, Ok(Ok(status)) if status.success())
}

#[expect(clippy::disallowed_methods, reason = "only the programs of iptables may write its tables")]
fn spawn(program: &str, flag: &str) -> io::Result<Child> {
    let mut command = Command::new(program);

    // iptables-legacy fails if it cannot create its lock, and the unit makes /run read-only. While the file is missing, no program of
    // this host has used that backend, so there is nobody to wait for. An existing file can be locked without the right to write.
    if !Path::new(LOCK_FILE).exists() && std::env::var_os(LOCK_VARIABLE).is_none() {
        command.env(LOCK_VARIABLE, "/dev/null");
    }

    command
        .args(["--wait", flag])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
}

async fn output(mut child: Child, input: &str) -> io::Result<String> {
    if let Some(mut stdin) = child.stdin.take() {
        // A program that ends early has the reason in its standard error.
        let _ = stdin.write_all(input.as_bytes()).await;
    }

    let output = child.wait_with_output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let stderr = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
    let reason: String = stderr.chars().take(STDERR_MAX).collect();
    Err(io::Error::other(format!("{reason} ({})", output.status)))
}
