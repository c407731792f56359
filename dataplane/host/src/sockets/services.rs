//! Finds the program of a socket from its control group, which needs no right to look into other processes.
//!
//! Under its systemd unit, the node cannot read the open files of other programs. But the kernel tells it the control group in which
//! a socket was made, and everybody can read the name and the control group of a process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use appliance_resources::compact::CollectMap;
use appliance_resources::packet::{TCP, UDP};

/// Where cgroup v2 is mounted: beside cgroup v1, or alone.
const HIERARCHIES: [&str; 2] = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"];

/// Upper limit for the folders that are searched for socket units.
const SLICES_MAX: usize = 256;

const NFS_PORT: u16 = 2_049;

/// The program of each systemd service, socket unit and container, by the id of its control group. A group with several programs is
/// left out, because any of them could have the socket.
pub fn programs() -> BTreeMap<u64, String> {
    let hierarchy =
        HIERARCHIES.into_iter().map(Path::new).find(|path| path.join("cgroup.controllers").exists());

    hierarchy.map(|hierarchy| programs_in(Path::new("/proc"), hierarchy)).unwrap_or_default()
}

/// The protocols and ports of the kernel's NFS server, whose sockets belong to no process.
pub fn nfs_ports() -> BTreeSet<(u8, u16)> {
    match fs::read_to_string("/proc/fs/nfsd/portlist") {
        Ok(list) => parse_port_list(&list),
        // A container does not have that file system.
        Err(_) if Path::new("/proc/net/rpc/nfsd").exists() => [(TCP, NFS_PORT), (UDP, NFS_PORT)].into(),
        Err(_) => BTreeSet::new(),
    }
}

/// Parses lines such as `tcp 2049`.
fn parse_port_list(list: &str) -> BTreeSet<(u8, u16)> {
    let entry = |line: &str| match line.split_once(' ')? {
        ("tcp", port) => Some((TCP, port.parse().ok()?)),
        ("udp", port) => Some((UDP, port.parse().ok()?)),
        _ => None,
    };

    list.lines().filter_map(entry).collect()
}

fn programs_in(processes: &Path, hierarchy: &Path) -> BTreeMap<u64, String> {
    // The names of the programs that run in each control group.
    let mut by_group: BTreeMap<PathBuf, BTreeSet<String>> = BTreeMap::new();
    for process in fs::read_dir(processes).into_iter().flatten().flatten() {
        let Some((group, program)) = group_and_name(&process.path()) else { continue };
        for group in groups_in_unit(&group) {
            by_group.entry(hierarchy.join(group)).or_default().insert(program.clone());
        }
    }

    let only_name = |names: &BTreeSet<String>| if names.len() == 1 { names.first().cloned() } else { None };
    let mut named =
        Vec::from_iter(by_group.iter().filter_map(|(group, names)| Some((group.clone(), only_name(names)?))));

    // systemd makes the socket in a group without processes, and passes it to the service with the same name when that starts.
    for unit in socket_units(hierarchy) {
        let program = by_group.get(&unit.with_extension("service")).and_then(only_name);
        let name =
            program.unwrap_or_else(|| unit.file_name().unwrap_or_default().to_string_lossy().into_owned());
        named.push((unit, name));
    }

    // The id of a control group is the inode of its folder.
    named.into_iter().filter_map(|(group, name)| Some((fs::metadata(group).ok()?.ino(), name))).collect_map()
}

/// The control group and the name of a process.
fn group_and_name(process: &Path) -> Option<(PathBuf, String)> {
    let groups = fs::read_to_string(process.join("cgroup")).ok()?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let name = fs::read_to_string(process.join("comm")).ok()?;

    Some((group.into(), name.trim_end().to_owned()))
}

/// A group and its parents up to that of its unit, because a program can make a socket before it moves to a sub-group. The result
/// is empty outside of a unit, and for a login session, whose shell starts many programs.
fn groups_in_unit(group: &Path) -> Vec<&Path> {
    let Some(position) = group.ancestors().position(|one| is_unit(one, "service") || is_unit(one, "scope"))
    else {
        return Vec::new();
    };

    let groups = Vec::from_iter(group.ancestors().take(position + 1));
    let is_session =
        groups[position].file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"session-"));
    if is_session { Vec::new() } else { groups }
}

/// The folders of the socket units. Units are grouped in slices, which can be nested.
fn socket_units(hierarchy: &Path) -> Vec<PathBuf> {
    let mut units = Vec::new();
    let mut slices = vec![hierarchy.join("system.slice")];

    for _ in 0..SLICES_MAX {
        let Some(slice) = slices.pop() else { break };
        for path in fs::read_dir(slice).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if is_unit(&path, "socket") {
                units.push(path);
            } else if is_unit(&path, "slice") {
                slices.push(path);
            }
        }
    }
    units
}

fn is_unit(group: &Path, kind: &str) -> bool {
    group.extension().is_some_and(|extension| extension == kind)
}

#[test]
fn only_a_group_with_one_program_has_a_name() {
    let folder = tempfile::tempdir().unwrap();
    let processes = folder.path().join("proc");
    let hierarchy = folder.path().join("cgroup");
    for (id, group, name) in [
        ("1", "init.scope", "systemd"),
        ("10", "system.slice/postgresql@17-main.service", "postgres"),
        ("11", "system.slice/postgresql@17-main.service", "postgres"),
        ("20", "system.slice/postfix.service", "master"),
        ("21", "system.slice/postfix.service", "qmgr"),
        ("30", "user.slice/session-1.scope", "bash"),
        ("40", "system.slice/ssh.service", "sshd"),
        ("50", "system.slice/ceph.service/runtime", "conmon"),
        ("51", "system.slice/ceph.service/payload", "ceph-osd"),
        ("60", "system.slice/unit.service/main", "unitd"),
    ] {
        fs::create_dir_all(hierarchy.join(group)).unwrap();
        fs::create_dir_all(processes.join(id)).unwrap();
        fs::write(processes.join(id).join("cgroup"), format!("1:cpu:/\n0::/{group}\n")).unwrap();
        fs::write(processes.join(id).join("comm"), format!("{name}\n")).unwrap();
    }
    for unit in ["system.slice/ssh.socket", "system.slice/system-web.slice/cockpit.socket"] {
        fs::create_dir_all(hierarchy.join(unit)).unwrap();
    }

    let expected = [
        ("init.scope", "systemd"),
        ("system.slice/postgresql@17-main.service", "postgres"),
        ("system.slice/ssh.service", "sshd"),
        ("system.slice/ssh.socket", "sshd"),
        ("system.slice/system-web.slice/cockpit.socket", "cockpit.socket"),
        ("system.slice/ceph.service/runtime", "conmon"),
        ("system.slice/ceph.service/payload", "ceph-osd"),
        ("system.slice/unit.service", "unitd"),
        ("system.slice/unit.service/main", "unitd"),
    ];
    let with_id =
        |(group, name): (&str, &str)| (fs::metadata(hierarchy.join(group)).unwrap().ino(), name.to_owned());
    assert_eq!(programs_in(&processes, &hierarchy), BTreeMap::from(expected.map(with_id)));
}

#[test]
fn ports_of_the_nfs_server_are_read() {
    assert_eq!(
        parse_port_list("rdma 20049\ntcp 2049\nudp 2050\ntcp 2049\n"),
        [(TCP, 2049), (UDP, 2050)].into()
    );
}
