//! Finds the local ports of the VPN programs behind tun devices, such as wireguard-go, OpenVPN and tailscaled. The traffic of a device
//! travels through these ports.
//!
//! The node lacks the right to look into these processes. So `ctl` searches them, and sends the result to the node as text.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fmt, fs};

use crate::sockets::table::{self, Transport};

/// Upper limit for the ports of all devices together.
const PORTS_MAX: usize = 32;

/// How many open files of each process are searched. A program opens its device early, and a server can have a million files.
const FILES_MAX: usize = 256;

/// The ports that were found, each as the name of the device, the protocol number and the port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunPorts(BTreeSet<(String, u8, u16)>);

impl TunPorts {
    /// Searches the processes that this one may look into.
    pub fn find(devices: &BTreeSet<String>) -> TunPorts {
        let mut ports = BTreeSet::new();
        for device in devices {
            let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
            let mut sockets = BTreeSet::new();
            for process in processes.filter(|process| has_device(process, device)) {
                sockets.extend(table::inodes(&process));
            }

            // Another network namespace can have a device with the same name, but these tables lack its sockets.
            for transport in [Transport::Udp, Transport::Tcp] {
                for row in table::read(transport).unwrap_or_default() {
                    if sockets.contains(&row.inode)
                        && !row.local.ip().is_loopback()
                        && ports.len() < PORTS_MAX
                    {
                        ports.insert((device.clone(), transport as u8, row.local.port()));
                    }
                }
            }
        }
        TunPorts(ports)
    }

    /// Reads the text that [`fmt::Display`] writes. Other words are ignored.
    pub fn parse(text: &str) -> TunPorts {
        let port = |word: &str| {
            let (device, rest) = word.split_once('/')?;
            let (protocol, port) = rest.split_once('/')?;
            Some((device.to_owned(), protocol.parse::<u8>().ok()?, port.parse::<u16>().ok()?))
        };
        TunPorts(text.split(' ').filter_map(port).take(PORTS_MAX).collect())
    }

    /// The protocols and ports of one device.
    pub fn of_device(&self, device: &str) -> BTreeSet<(u8, u16)> {
        let own = self.0.iter().filter(|(name, ..)| name == device);
        own.map(|(_, protocol, port)| (*protocol, *port)).collect()
    }
}

/// Writes `tun0/6/443 wg0/17/51820`. The name of an interface has neither blanks nor slashes.
impl fmt::Display for TunPorts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> =
            self.0.iter().map(|(device, protocol, port)| format!("{device}/{protocol}/{port}")).collect();
        formatter.write_str(&words.join(" "))
    }
}

/// Whether the process with this directory has opened the device.
fn has_device(process: &Path, device: &str) -> bool {
    let files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten().take(FILES_MAX);
    let mut tuns =
        files.filter(|file| fs::read_link(file.path()).is_ok_and(|target| target.ends_with("tun")));

    tuns.any(|file| {
        let info = fs::read_to_string(process.join("fdinfo").join(file.file_name())).unwrap_or_default();
        info.lines().any(|line| line.strip_prefix("iff:").map(str::trim) == Some(device))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_without_its_malformed_words() {
        let ports = TunPorts::parse("wg0/17/51820 wg0/17 tun0/6/443 wg0/udp/1 wg0/17/70000");

        assert_eq!(ports.to_string(), "tun0/6/443 wg0/17/51820");
        assert_eq!(ports.of_device("wg0"), [(17, 51820)].into());
    }

    #[test]
    fn process_has_the_device_that_its_open_file_names() {
        let process = tempfile::tempdir().unwrap();
        for folder in ["fd", "fdinfo"] {
            fs::create_dir(process.path().join(folder)).unwrap();
        }
        std::os::unix::fs::symlink("/dev/net/tun", process.path().join("fd/3")).unwrap();
        fs::write(process.path().join("fdinfo/3"), "pos:\t0\niff:\twg0\n").unwrap();

        assert!(has_device(process.path(), "wg0"));
        assert!(!has_device(process.path(), "wg"));
    }
}
