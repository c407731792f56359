//! The ports that the files and the command line of an SSH server name. Reading them needs no capability.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The settings of OpenSSH, of its socket in systemd, and of Dropbear.
const FILES: [&str; 6] = [
    "/etc/ssh/sshd_config",
    "/etc/ssh/sshd_config.d/*.conf",
    "/etc/systemd/system/ssh*.socket",
    "/etc/systemd/system/ssh.socket.d/*.conf",
    "/etc/systemd/system/sshd.socket.d/*.conf",
    "/etc/default/dropbear",
];

/// The ports in the usual files below this root directory.
pub(crate) fn in_files(root: &Path) -> BTreeSet<u16> {
    read(root, &FILES)
}

/// The ports in a command line, and in the file that it names. OpenSSH rewrites its arguments into one, with blanks between them.
pub(crate) fn in_command_line(root: &Path, line: &str) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    // Only the title of the listening process is read, which ends with "startups". The title of a session contains the user name
    // that a client has sent, and that name could look like an option.
    let is_title = line.split(' ').next().is_some_and(|word| word.ends_with(':'));
    if is_title && !line.trim_end_matches(['\0', ' ']).ends_with(" startups") {
        return ports;
    }

    for option in line.replace('\0', " ").split(" -").skip(1) {
        // These flags have no value, so another option can follow in the same word.
        match option.trim_start_matches(['D', 'e', 'E', 'F', 'R', '4', '6']).split_at_checked(1) {
            Some(("p", value)) => ports.extend(port_in(&format!("Port {value}"))),
            Some(("o", setting)) => ports.extend(port_in(setting)),
            Some(("f", rest)) => ports.extend(read(root, rest.split_whitespace().next().as_slice())),
            _ => {}
        }
    }
    ports
}

/// The ports in these files, and in those that they include.
fn read(root: &Path, patterns: &[&str]) -> BTreeSet<u16> {
    let mut unread: Vec<PathBuf> = patterns.iter().flat_map(|pattern| expand(root, pattern)).collect();
    let (mut seen, mut ports) = (BTreeSet::new(), BTreeSet::new());
    while let Some(file) = unread.pop() {
        // Each file is read once, so a cycle of `Include` lines ends.
        if !file.is_file() || !seen.insert(file.clone()) {
            continue;
        }
        for line in String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).lines() {
            ports.extend(port_in(line));
            let mut words = line.split_whitespace();
            if words.next().is_some_and(|word| word.eq_ignore_ascii_case("include")) {
                unread.extend(words.flat_map(|pattern| expand(root, pattern.trim_matches('"'))));
            }
        }
    }
    ports
}

/// The files for a path whose last part can have one `*`.
fn expand(root: &Path, pattern: &str) -> Vec<PathBuf> {
    let path = match pattern.strip_prefix('/') {
        Some(absolute) => root.join(absolute),
        None => root.join("etc/ssh").join(pattern),
    };
    let Some((start, end)) = pattern.rsplit('/').next().and_then(|name| name.split_once('*')) else {
        return vec![path];
    };
    let matches = |name: &str| name.starts_with(start) && name.ends_with(end);
    let files = fs::read_dir(path.parent().unwrap_or(root)).into_iter().flatten().flatten();
    files.filter(|file| matches(&file.file_name().to_string_lossy())).map(|file| file.path()).collect()
}

/// The port in a line such as `Port 22` or `ListenAddress 192.0.2.1:2222`.
fn port_in(line: &str) -> Option<u16> {
    let mut words = line
        .split(|letter: char| letter.is_whitespace() || "=\"".contains(letter))
        .filter(|word| !word.is_empty());
    let (setting, value) = (words.next()?.to_lowercase(), words.next()?);
    let is_port = ["port", "listenaddress", "listenstream", "dropbear_port"].contains(&setting.as_str());
    // An address alone names no port, although the end of an IPv6 address looks like one.
    if !is_port || value.parse::<IpAddr>().is_ok() {
        return None;
    }

    let port = value.rsplit(':').next()?;
    port.parse().ok().filter(|port| *port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_from_a_command_line() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("other"), "Port 2203").unwrap();
        for line in [
            "sshd: /usr/sbin/sshd -Dp 2201 -o Port=2202 -f /other [listener] 0 of 10-100 startups",
            "dropbear\0-p2201\0-p\0[::]:2202\0-W65536\0-p10.0.0.1:2203\0",
        ] {
            assert_eq!(in_command_line(root.path(), line), (2201..=2203).collect(), "{line}");
        }
        assert_eq!(in_command_line(root.path(), "sshd: guest -p 5432 [priv]"), BTreeSet::new());
    }

    #[test]
    fn ports_are_read_from_all_files() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(in_files(root.path()), BTreeSet::new());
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
            ("etc/ssh/sshd_config.d/20-b.conf", "Include site/ports-* /etc/ssh/sshd_config\n"),
            ("etc/ssh/site/ports-a", "Port 2206\n"),
            ("etc/default/dropbear", "DROPBEAR_PORT=\"2205\"\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        assert_eq!(in_files(root.path()), (2201..=2206).collect());
    }
}
