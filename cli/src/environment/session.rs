//! Finds the SSH session in which `ctl` runs, from the environment variables of this process and its ancestors. The checks against a
//! lock-out need to know that session.

use std::collections::BTreeSet;
use std::os::unix::process::parent_id;
use std::{fs, iter};

use appliance_host::listeners::tunnels::Link;
use appliance_host::sockets::connections::{TcpConnection, established};
use appliance_host::sockets::ssh;
use appliance_host::sockets::tun::TunPorts;

/// The variable in which SSH puts the addresses and ports of its connection.
const SSH_CONNECTION: &str = "SSH_CONNECTION";

/// Upper limit for the ancestors of this process that are searched for an SSH session.
const ANCESTORS_MAX: usize = 32;

/// The variables of terminal multiplexers, whose shells outlast a login.
const MULTIPLEXERS: [&str; 3] = ["TMUX", "STY", "ZELLIJ"];

/// Programs that run commands without an operator, also if they were started in an SSH session.
const SCHEDULERS: [&str; 5] = ["cron", "crond", "anacron", "atd", "fail2ban-server"];

/// The value of `SSH_CONNECTION` in this process, or else in its nearest ancestor that has one, because `sudo` removes the variable.
pub fn ssh_connection() -> Option<String> {
    inherited(SSH_CONNECTION)
}

/// The SSH ports all of whose connections count as the operator's. This is the fallback for a process that cannot name its own session: in
/// an old shell of tmux, or through `podman exec`. The set is empty for all other callers, because a password guesser has a connection too.
pub(crate) fn login_ports() -> BTreeSet<u16> {
    let named: Option<TcpConnection> = ssh_connection().and_then(|text| text.parse().ok());
    // A *detached* process has outlived the login that it names, or runs in a place that hides its login.
    let is_detached = match named {
        Some(named) => established().is_ok_and(|open| !open.contains(&named)),
        None => is_in_container() || MULTIPLEXERS.iter().any(|name| inherited(name).is_some()),
    };
    if !is_detached || ancestry().any(is_scheduler) {
        return BTreeSet::new();
    }
    ssh::in_use(named.map(|named| named.local.port()))
}

/// If the operator's sessions run through tun devices, as with a VPN: the ports of the programs behind these devices, as text. The sessions
/// are the `named` one, and the connections to the `login_ports`.
pub(crate) fn tun_ports(named: Option<TcpConnection>, login_ports: &BTreeSet<u16>) -> Option<String> {
    let mut sessions = Vec::from_iter(named);
    sessions.extend(connections_to(login_ports));

    let links = sessions.iter().filter_map(Link::of_connection);
    let devices: BTreeSet<String> = links.filter(Link::is_tun).map(|link| link.name).collect();
    // fail2ban can have inherited the session, and must not search all processes for each ban.
    if devices.is_empty() || ancestry().any(is_scheduler) {
        return None;
    }
    Some(TunPorts::find(&devices).to_string())
}

/// The open connections from other machines to these ports.
pub(crate) fn connections_to(ports: &BTreeSet<u16>) -> Vec<TcpConnection> {
    if ports.is_empty() {
        return Vec::new();
    }

    let open = established().unwrap_or_default();
    open.into_iter().filter(|login| ports.contains(&login.local.port()) && !login.is_internal()).collect()
}

/// Whether this process runs in a container. After `podman exec`, its parent is outside of the PID namespace, and so has the id 0.
pub(crate) fn is_in_container() -> bool {
    parent_id() == 0 || variable(std::process::id(), "container").is_some()
}

fn is_scheduler(process: u32) -> bool {
    let name = fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    SCHEDULERS.contains(&name.trim_end())
}

fn inherited(name: &str) -> Option<String> {
    ancestry().find_map(|process| variable(process, name))
}

fn variable(process: u32, name: &str) -> Option<String> {
    let variables = fs::read(format!("/proc/{process}/environ")).ok()?;
    let variables = String::from_utf8_lossy(&variables);
    let value = variables.split('\0').find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='));
    value.filter(|value| !value.is_empty()).map(str::to_owned)
}

/// This process, and then its ancestors.
fn ancestry() -> impl Iterator<Item = u32> {
    iter::successors(Some(std::process::id()), |process| parent(*process)).take(ANCESTORS_MAX)
}

fn parent(process: u32) -> Option<u32> {
    // The format is `PID (NAME) STATE PARENT …`, and the name can contain blanks and parentheses.
    let status = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let (_, after_name) = status.rsplit_once(')')?;
    let parent = after_name.split_whitespace().nth(1)?.parse().ok()?;
    (parent > 0).then_some(parent)
}
