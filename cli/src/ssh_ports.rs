//! Finds the ports on which the SSH server of this host listens. Only root can see that.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The names of SSH servers, and of the processes of their sessions.
const SERVERS: [&str; 4] = ["sshd", "sshd-session", "dropbear", "tinysshd"];

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// The port of this session if there is one, otherwise those of the server.
pub(crate) fn find(session: Option<&str>) -> BTreeSet<u16> {
    if let Some(port) = session.and_then(|session| session.split_whitespace().nth(3)?.parse().ok()) {
        return BTreeSet::from([port]);
    }
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|process| process.path());
    let sockets: BTreeSet<String> =
        processes.filter(|process| is_server(process)).flat_map(|process| sockets(&process)).collect();
    if sockets.is_empty() {
        return BTreeSet::new();
    }
    ports(
        &["/proc/net/tcp", "/proc/net/tcp6"]
            .map(|table| fs::read_to_string(table).unwrap_or_default())
            .concat(),
        &sockets,
    )
}

fn is_server(process: &Path) -> bool {
    fs::read_to_string(process.join("comm")).is_ok_and(|name| SERVERS.contains(&name.trim_end()))
}

/// The inodes of the sockets of a process.
fn sockets(process: &Path) -> Vec<String> {
    let files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let inode = |file: fs::DirEntry| {
        Some(
            fs::read_link(file.path())
                .ok()?
                .to_str()?
                .strip_prefix("socket:[")?
                .strip_suffix(']')?
                .to_owned(),
        )
    };
    files.filter_map(inode).collect()
}

/// The local ports of these sockets on which any process listens: with socket activation, that is systemd. Forwarded ports of a session
/// listen on loopback, and do not count.
fn ports(table: &str, sockets: &BTreeSet<String>) -> BTreeSet<u16> {
    let row = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (address, port) = words.get(1)?.split_once(':')?;
        let is_loopback = ["0100007F", "00000000000000000000000001000000"].contains(&address);
        let port = u16::from_str_radix(port, 16).ok().filter(|_| !is_loopback)?;
        Some((port, *words.get(3)? == LISTEN, sockets.contains(*words.get(9)?)))
    };
    let rows: Vec<(u16, bool, bool)> = table.lines().filter_map(row).collect();
    let listening: BTreeSet<u16> =
        rows.iter().filter(|(_, listens, _)| *listens).map(|(port, ..)| *port).collect();
    rows.iter()
        .filter(|(port, _, is_ssh)| *is_ssh && listening.contains(port))
        .map(|(port, ..)| *port)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_found_by_its_listener_or_by_a_session() {
        let row = |local: &str, state: &str, inode: u32| {
            format!("0: {local} 00000000:0000 {state} 0:0 00:0 0 0 0 {inode} 1\n")
        };
        let table = [
            row("00000000:08AE", LISTEN, 1),
            row("00000000:0050", LISTEN, 2),
            row("00000000:0016", LISTEN, 3),
            row("0100000A:0016", "01", 4),
            row("0100007F:177A", LISTEN, 5),
            row("0100000A:9C40", "01", 6),
        ];
        assert_eq!(
            ports(&table.concat(), &["1", "4", "5", "6"].map(str::to_owned).into()),
            [22, 2222].into()
        );
        assert_eq!(find(Some("10.0.0.9 50000 10.0.0.1 2200")), [2200].into());
    }
}
