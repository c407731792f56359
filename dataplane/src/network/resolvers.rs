//! The DNS servers of this host, from its files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use appliance_resources::network::resolvers::{RESOLVERS_MAX, parse};

/// Programs can ask systemd-resolved although `resolv.conf` does not name it.
const SYSTEM: [&str; 2] = ["etc/resolv.conf", "run/systemd/resolve/resolv.conf"];

/// The files and directories with the upstream servers of other local caches.
const CACHES: [&str; 7] = [
    "run/NetworkManager/no-stub-resolv.conf",
    "run/dnsmasq/resolv.conf",
    "etc/dnsmasq.conf",
    "etc/dnsmasq.d",
    "etc/unbound/unbound.conf",
    "etc/unbound/unbound.conf.d",
    "etc/unbound/conf.d",
];

/// These directories can also have large lists of blocked names.
const FILE_BYTES_MAX: u64 = 64 * 1_024;
const FILES_MAX: usize = 16;

/// The servers on other machines. A file that cannot be read names none.
pub fn read() -> BTreeSet<IpAddr> {
    read_below(Path::new("/"))
}

fn read_below(root: &Path) -> BTreeSet<IpAddr> {
    let is_local = |server: &IpAddr| server.is_loopback() || server.is_unspecified();
    let mut servers: Vec<IpAddr> = SYSTEM.iter().flat_map(|path| servers_in(&root.join(path))).collect();
    // Without any server, the C library asks the host itself.
    if servers.is_empty() || servers.iter().any(is_local) {
        for file in CACHES.iter().flat_map(|path| files_at(root.join(path))) {
            servers.extend(servers_in(&file));
        }
    }
    let mut remote = BTreeSet::new();
    for server in servers {
        if !is_local(&server) && remote.len() < RESOLVERS_MAX {
            remote.insert(server);
        }
    }
    remote
}

fn files_at(path: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(&path) else { return vec![path] };
    let files: BTreeSet<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.into_iter().take(FILES_MAX).collect()
}

fn servers_in(path: &Path) -> Vec<IpAddr> {
    let mut bytes = Vec::new();
    // Opening a pipe would block.
    if !path.is_file()
        || File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)).is_err()
    {
        return Vec::new();
    }
    if bytes.len() as u64 == FILE_BYTES_MAX {
        // The beginning of an address can be another address.
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').unwrap_or(0));
    }
    parse(&String::from_utf8_lossy(&bytes))
}

#[test]
fn servers_of_a_cache_count_only_if_the_host_uses_one() {
    let root = tempfile::tempdir().unwrap();
    let after_writing = |path: &str, text: &[u8]| {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        read_below(root.path()).iter().map(IpAddr::to_string).collect::<Vec<_>>()
    };
    assert_eq!(after_writing("etc/resolv.conf", b"# B\xfcro\nnameserver 10.0.0.1"), ["10.0.0.1"]);
    assert_eq!(after_writing("etc/dnsmasq.d/upstream", b"server=10.0.0.2"), ["10.0.0.1"]);
    assert_eq!(after_writing("etc/resolv.conf", b"nameserver 127.0.0.53"), ["10.0.0.2"]);
    assert_eq!(after_writing(SYSTEM[1], b"nameserver fd00::3"), ["10.0.0.2", "fd00::3"]);
}
