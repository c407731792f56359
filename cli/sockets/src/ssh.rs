//! Finds the ports on which the SSH server of this host listens.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use crate::table::{self, Row, Transport};

/// Upper limit for the SSH ports of a host.
pub const PORTS_MAX: usize = 8;

/// The names of SSH servers, and of the processes of their sessions.
const SERVERS: [&str; 4] = ["sshd", "sshd-session", "dropbear", "tinysshd"];

/// Upper limit for the ports whose greeting is read.
const GREETINGS_MAX: usize = 64;

/// How long a server may take to greet.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings of OpenSSH, of its socket in systemd, and of Dropbear, below the root directory.
const SETTINGS: [&str; 5] = [
    "etc/ssh/sshd_config",
    "etc/ssh/sshd_config.d",
    "etc/systemd/system/ssh.socket.d",
    "etc/systemd/system/sshd.socket.d",
    "etc/default/dropbear",
];

/// The ports of the processes of an SSH server, if this process may look into them.
pub fn of_processes() -> BTreeSet<u16> {
    let owners = table::owners(|name| SERVERS.contains(&name));
    if owners.is_empty() {
        return BTreeSet::new();
    }
    with_sockets(&table::read(Transport::Tcp).unwrap_or_default(), |row| owners.contains_key(&row.inode))
}

/// The ports that must stay open for a login: at least one. This blocks for up to two seconds.
///
/// A server can have any name, and the node cannot see who has a socket. So this connects to the other ports of root on this host,
/// and reads their greeting. `published` are the ports of containers, which can have SSH servers of their own. At boot the server may
/// not listen yet; then its settings count.
pub fn find(published: &BTreeSet<u16>) -> BTreeSet<u16> {
    let (mut ports, rows) = (of_processes(), table::read(Transport::Tcp).unwrap_or_default());
    // Reading the sockets of all processes takes long, and is not needed for those of the node.
    let own: BTreeSet<u64> = table::inodes(Path::new("/proc/self")).collect();
    let owners = LazyCell::new(|| table::owners(|name| name != "systemd"));
    let is_unknown = |row: &&Row| {
        let port = row.local.port();
        row.listens(Transport::Tcp)
            && row.user == 0
            && !own.contains(&row.inode)
            && !owners.contains_key(&row.inode)
            && !published.contains(&port)
    };
    thread::scope(|scope| {
        let greet = |row: &Row| {
            let address = row.local;
            thread::Builder::new()
                .spawn_scoped(scope, move || greets_as_ssh(address).then_some(address.port()))
                .ok()
        };
        let greetings: Vec<_> =
            rows.iter().filter(is_unknown).take(GREETINGS_MAX).filter_map(greet).collect();
        ports.extend(greetings.into_iter().filter_map(|greeting| greeting.join().ok()?));
    });
    if ports.is_empty() {
        ports = configured(Path::new("/"));
    }
    ports.into_iter().take(PORTS_MAX).collect()
}

/// The listening ports that one of these sockets has. With socket activation, systemd listens, and the server has only the sessions.
fn with_sockets(rows: &[Row], is_ssh: impl Fn(&Row) -> bool) -> BTreeSet<u16> {
    let is_listening =
        |port: &u16| rows.iter().any(|row| row.local.port() == *port && row.listens(Transport::Tcp));
    // The ports that a session forwards listen on loopback.
    let sockets = rows.iter().filter(|row| is_ssh(row) && !row.local.ip().is_loopback());
    sockets.map(|row| row.local.port()).filter(is_listening).collect()
}

fn greets_as_ssh(mut address: SocketAddr) -> bool {
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    let mut greeting = [0; 4];
    let read = TcpStream::connect_timeout(&address, GREETING_TIMEOUT).and_then(|mut stream| {
        stream.set_read_timeout(Some(GREETING_TIMEOUT))?;
        stream.read_exact(&mut greeting)
    });
    read.is_ok() && greeting == *b"SSH-"
}

/// The ports in the settings, or else 22.
fn configured(root: &Path) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    for path in SETTINGS.map(|path| root.join(path)) {
        let parts = fs::read_dir(&path).into_iter().flatten().flatten().map(|file| file.path());
        for file in parts.filter(|file| file.extension().is_some_and(|end| end == "conf")).chain([path]) {
            ports.extend(
                String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).lines().filter_map(port_in),
            );
        }
    }
    if ports.is_empty() { [22].into() } else { ports }
}

fn port_in(line: &str) -> Option<u16> {
    let mut words = line
        .split(|letter: char| letter.is_whitespace() || "=\"".contains(letter))
        .filter(|word| !word.is_empty());
    let (setting, value) = (words.next()?.to_lowercase(), words.next()?);
    let is_port = ["port", "listenaddress", "listenstream", "dropbear_port"].contains(&setting.as_str());
    // The end of an IPv6 address looks like a port.
    let port = value.rsplit(':').next().filter(|_| is_port && value.parse::<IpAddr>().is_err())?;
    port.parse().ok().filter(|port| *port != 0)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn port_is_found_by_its_listener_or_by_a_session() {
        let row = |(local, state, inode): (&str, u8, u64)| Row {
            local: local.parse().unwrap(),
            remote: "0.0.0.0:0".parse().unwrap(),
            state,
            user: 0,
            inode,
        };
        let rows = [
            ("0.0.0.0:2222", 10, 1),
            ("0.0.0.0:80", 10, 2),
            ("[::]:22", 10, 3),
            ("10.0.0.1:22", 1, 4),
            ("127.0.0.1:6010", 10, 5),
            ("10.0.0.1:40000", 1, 6),
        ];
        assert_eq!(with_sockets(&rows.map(row), |row| [1, 4, 5, 6].contains(&row.inode)), [22, 2222].into());
    }

    #[test]
    fn only_an_ssh_server_greets_as_one() {
        for (greeting, expected) in [("SSH-2.0-OpenSSH_9.2\r\n", true), ("220 mail\r\n", false), ("", false)]
        {
            let server = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = server.local_addr().unwrap();
            let server = thread::spawn(move || server.accept().unwrap().0.write_all(greeting.as_bytes()));
            assert_eq!(greets_as_ssh(address), expected, "{greeting}");
            server.join().unwrap().unwrap();
        }
    }

    #[test]
    fn settings_count_if_no_server_listens() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(configured(root.path()), [22].into());
        for (file, text) in [
            (
                "etc/ssh/sshd_config",
                "#Port 22\r\n\tport\t2201 # moved\r\nListenAddress fd00::22\nListenAddress [::]:2202\n",
            ),
            ("etc/ssh/sshd_config.d/10-a.conf", "Port=2203\nListenAddress 10.0.0.1\n"),
            ("etc/ssh/sshd_config.d/10-a.conf.bak", "Port 23\n"),
            (
                "etc/systemd/system/ssh.socket.d/override.conf",
                "[Socket]\nListenStream=\nListenStream=0.0.0.0:2204\n",
            ),
            ("etc/default/dropbear", "DROPBEAR_PORT=\"2205\"\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        assert_eq!(configured(root.path()), (2201..=2205).collect());
    }
}
