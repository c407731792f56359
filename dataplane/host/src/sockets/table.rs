//! Reads the socket tables in `/proc/net`, and finds the process that owns a socket by searching `/proc/*/fd` for its inode.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use procfs_core::net::{TcpNetEntries, TcpNetEntry};
use procfs_core::{ExplicitSystemInfo, FromBufReadSI};

use crate::sockets::socket_options::{self, SocketOptions};

/// The process name of systemd, which holds the socket of a socket-activated service.
pub(crate) const SYSTEMD: &str = "systemd";

pub(crate) const ESTABLISHED: u8 = 0x01;
/// The state of a UDP socket without a peer.
const UNCONNECTED: u8 = 0x07;
const LISTENING: u8 = 0x0a;

/// A protocol, with its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transport {
    /// TCP.
    Tcp = 6,
    /// UDP.
    Udp = 17,
}

/// One socket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) state: u8,
    pub(crate) user: u32,
    pub(crate) inode: u64,
}

impl Row {
    /// Whether the socket waits for clients on other hosts.
    pub(crate) fn listens(&self, transport: Transport) -> bool {
        self.is_waiting(transport) && !self.local.ip().is_loopback()
    }

    /// Whether the socket waits for clients, at any address including loopback.
    fn is_waiting(&self, transport: Transport) -> bool {
        self.state == if transport == Transport::Tcp { LISTENING } else { UNCONNECTED }
    }
}

/// The sockets of both families. A kernel without IPv6 has only the first table.
pub(crate) fn read(transport: Transport) -> io::Result<Vec<Row>> {
    read_both(if transport == Transport::Tcp { "/proc/net/tcp" } else { "/proc/net/udp" })
}

/// Only the sockets that wait for clients.
///
/// To print its table of TCP sockets, the kernel walks the connections of all network namespaces. sock_diag skips them, but a kernel can
/// lack it.
pub(crate) fn waiting(transport: Transport) -> io::Result<Vec<Row>> {
    if transport == Transport::Tcp
        && let Ok(sockets) = socket_options::list_with_duplicates(transport as u8)
    {
        let row = |(inode, SocketOptions { local, user, .. })| {
            let remote = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
            Some(Row { local: local?, remote, state: LISTENING, user, inode })
        };
        return Ok(sockets.into_iter().filter_map(row).collect());
    }

    let mut rows = read(transport)?;
    rows.retain(|row| row.is_waiting(transport));
    Ok(rows)
}

/// Only the sockets that wait for clients on other hosts.
pub(crate) fn listening(transport: Transport) -> io::Result<Vec<Row>> {
    let mut rows = waiting(transport)?;
    rows.retain(|row| row.listens(transport));
    Ok(rows)
}

/// The raw sockets. Each has its protocol in place of the local port.
pub(crate) fn read_raw() -> io::Result<Vec<Row>> {
    read_both("/proc/net/raw")
}

fn read_both(path: &str) -> io::Result<Vec<Row>> {
    let mut rows = parse(BufReader::new(File::open(path)?))?;
    match File::open(format!("{path}6")) {
        Ok(table) => rows.extend(parse(BufReader::new(table))?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(rows)
}

/// The tables of UDP and of raw sockets have the same columns as that of TCP.
fn parse(table: impl BufRead) -> io::Result<Vec<Row>> {
    let is_little_endian = cfg!(target_endian = "little");
    let system =
        ExplicitSystemInfo { boot_time_secs: 0, ticks_per_second: 0, page_size: 0, is_little_endian };
    let canonical = |socket: SocketAddr| SocketAddr::new(socket.ip().to_canonical(), socket.port());
    let row = |entry: TcpNetEntry| Row {
        local: canonical(entry.local_address),
        remote: canonical(entry.remote_address),
        state: entry.state.to_u8(),
        user: entry.uid,
        inode: entry.inode,
    };
    Ok(TcpNetEntries::from_buf_read(table, &system)
        .map_err(io::Error::other)?
        .0
        .into_iter()
        .map(row)
        .collect())
}

/// The name of a process for each of these sockets, among the processes that this one may look into. With socket activation, the
/// service counts, and systemd only if no service has the socket.
///
/// A server can have a million open files, so the search ends with the last socket. It begins with this process, which has some of them.
pub(crate) fn owners(sockets: &BTreeSet<u64>) -> BTreeMap<u64, String> {
    let others = fs::read_dir("/proc").into_iter().flatten().flatten().map(|process| process.path());
    owners_among(std::iter::once(PathBuf::from("/proc/self")).chain(others), sockets)
}

fn owners_among(
    mut processes: impl Iterator<Item = PathBuf>,
    sockets: &BTreeSet<u64>,
) -> BTreeMap<u64, String> {
    let (mut owners, mut missing) = (BTreeMap::new(), sockets.clone());
    // The sockets of the kernel have the inode 0.
    missing.remove(&0);
    while !missing.is_empty()
        && let Some(process) = processes.next()
    {
        let Ok(name) = fs::read_to_string(process.join("comm")) else { continue };
        let name = name.trim_end();
        for inode in inodes(&process) {
            if missing.contains(&inode) {
                owners.insert(inode, name.to_owned());
            }
            // A socket of systemd stays missing, so that a service that has it too replaces systemd as its owner.
            if name != SYSTEMD {
                missing.remove(&inode);
            }
            if missing.is_empty() {
                break;
            }
        }
    }
    owners
}

/// The sockets of the process with this directory.
pub(crate) fn inodes(process: &Path) -> impl Iterator<Item = u64> {
    let inode = |file: fs::DirEntry| {
        fs::read_link(file.path())
            .ok()?
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse::<u64>()
            .ok()
    };
    fs::read_dir(process.join("fd")).into_iter().flatten().flatten().filter_map(inode)
}

#[test]
#[cfg(target_endian = "little")]
fn rows_of_both_families_are_read() {
    let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100000A:0016 0900000A:C350 01 00000000:00000000 02:000A7214 00000000     0        0 4711 4 0000 20 4 31 10 -1
   1: 0000000000000000FFFF00000100007F:1F90 000000FD000000000000000001000000:0000 0A 0:0 00:0 0 33 0 12 1";
    let rows: Vec<_> = parse(table.as_bytes())
        .unwrap()
        .into_iter()
        .map(|row| format!("{} {} {} {} {}", row.local, row.remote, row.state, row.user, row.inode))
        .collect();
    assert_eq!(rows, ["10.0.0.1:22 10.0.0.9:50000 1 0 4711", "127.0.0.1:8080 [fd00::1]:0 10 33 12"]);
}

#[test]
fn listener_is_the_same_in_the_table_and_in_sock_diag() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let local = listener.local_addr().unwrap();
    let find = |rows: Vec<Row>| rows.into_iter().find(|row| row.local == local).expect("the listener");

    assert_eq!(find(waiting(Transport::Tcp).unwrap()), find(read(Transport::Tcp).unwrap()));
}

#[test]
fn search_for_owners_passes_systemd_and_ends_with_the_last_socket() {
    let folder = tempfile::tempdir().unwrap();
    let mut read = Vec::new();
    let processes =
        [(SYSTEMD, 7), ("sshd", 7), ("nginx", 8), ("worker", 8)].into_iter().map(|(name, inode)| {
            let process = folder.path().join(name);
            fs::create_dir_all(process.join("fd")).unwrap();
            fs::write(process.join("comm"), format!("{name}\n")).unwrap();
            std::os::unix::fs::symlink(format!("socket:[{inode}]"), process.join("fd/3")).unwrap();
            read.push(name);
            process
        });
    assert_eq!(format!("{:?}", owners_among(processes, &[0, 7, 8].into())), r#"{7: "sshd", 8: "nginx"}"#);
    assert_eq!(read, [SYSTEMD, "sshd", "nginx"]);
}
