//! Finds the SSH session in which `ctl` runs, from the variables of this process and its ancestors.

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

/// The SSH connection of this process, or else of its next ancestor that has one: `sudo` removes the variable.
pub fn ssh_connection() -> Option<String> {
    inherited(SSH_CONNECTION)
}

/// The SSH ports whose connections count as the operator's, because this process cannot name its own: in an old shell of tmux, and
/// through `podman exec`. Empty for all other callers, because a password guesser has a connection too.
pub(crate) fn login_ports() -> BTreeSet<u16> {
    let named: Option<TcpConnection> = ssh_connection().and_then(|text| text.parse().ok());
    let is_detached = match named {
        Some(named) => established().is_ok_and(|open| !open.contains(&named)),
        None => is_in_container() || MULTIPLEXERS.iter().any(|name| inherited(name).is_some()),
    };
    if !is_detached || ancestry().any(is_scheduler) {
        return BTreeSet::new();
    }
    ssh::in_use(named.map(|named| named.local.port()))
}

/// The ports of the programs whose tun devices carry the `named` session, or the connections to the [`login_ports`].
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

/// A parent outside of the PID namespace has the id 0.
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
    // PID (NAME) STATE PARENT … The name can contain blanks and parentheses.
    let status = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    status.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok().filter(|parent| *parent > 0)
}
