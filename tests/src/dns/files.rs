//! The `/etc` and `/run` of one host. Its processes get them in mount namespaces of their own, so this machine keeps its files.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::netns::Namespace;

/// The files. Those below `etc` hide the same ones of this machine, and `run` replaces its whole folder.
pub struct HostFiles(TempDir);

impl HostFiles {
    /// A host whose programs ask this server.
    pub fn new(resolver: impl ToString) -> HostFiles {
        let files = HostFiles(TempDir::new().expect("a temporary directory"));
        files.write("etc/nsswitch.conf", "passwd: files\ngroup: files\nservices: files\nhosts: files dns\n");
        files.set_resolver(resolver);
        fs::create_dir(files.path("run")).expect("create a folder");
        files
    }

    /// Changes the server, also for running processes.
    pub fn set_resolver(&self, resolver: impl ToString) {
        self.write(
            "etc/resolv.conf",
            &format!(
                "nameserver {}\nsearch corp.example\noptions timeout:20 attempts:1\n",
                resolver.to_string()
            ),
        );
    }

    /// Writes a file. A running process sees the change only if the file has existed at its start.
    pub fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("a folder")).expect("create a folder");
        fs::write(path, text).expect("write a file");
    }

    /// Where a file is on this machine.
    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    /// The words before a command that give it these files.
    pub fn wrapper(&self) -> [&str; 6] {
        let script = r#"mount -t overlay -o "lowerdir=$0/etc:/etc" overlay /etc && mount --bind "$0/run" /run && exec "$@""#;
        ["unshare", "--mount", "sh", "-c", script, self.0.path().to_str().expect("a path in UTF-8")]
    }

    /// A command with these files in the network of a host.
    pub fn command(&self, namespace: &Namespace, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let [first, rest @ ..] = self.wrapper();
        let mut command = namespace.command(first);
        command.args(rest).arg(program);
        command
    }
}
