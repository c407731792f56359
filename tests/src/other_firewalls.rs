//! ufw, firewalld and ipset on a host, with files that only this host sees.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::ctl::run;
use crate::eventually::eventually;
use crate::netns::Namespace;
use crate::prerequisites::tool;
use crate::process::KillOnDrop;
use crate::tree::root;

/// A mount namespace in which the programs look installed.
pub struct OtherFirewalls {
    /// The process with the mount namespace.
    holder: KillOnDrop,
}

impl OtherFirewalls {
    /// `backend` is that of iptables: nft or legacy.
    ///
    /// # Panics
    /// If the programs are missing.
    #[must_use]
    pub fn install(namespace: &Namespace, backend: &str) -> OtherFirewalls {
        let _ = tool("firewalls/usr/sbin/ufw");
        let mut command = namespace.command("unshare");
        command.arg("--mount").arg(root().join("tests/firewalls")).arg(backend).stdout(Stdio::piped());
        let mut holder = KillOnDrop(command.spawn().expect("start"));
        let ready = BufReader::new(holder.0.stdout.take().expect("a pipe")).lines().next();
        assert!(ready.is_some(), "tests/firewalls has failed");
        OtherFirewalls { holder }
    }

    /// A shell script on this host.
    ///
    /// # Panics
    /// Without the variable `PATH`.
    #[must_use]
    pub fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--net", "--target", &self.holder.0.id().to_string(), "sh", "-ec", script]);
        command.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").expect("PATH")));
        command
    }

    /// The words before a command that let it see the programs.
    #[must_use]
    pub fn wrapper(&self) -> [String; 2] {
        ["nsenter".to_owned(), format!("--mount=/proc/{}/ns/mnt", self.holder.0.id())]
    }

    /// Starts firewalld with this XML as its zone `public`. Returns its processes.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start_firewalld(&self, zone: &str) -> [KillOnDrop; 2] {
        let start = |script| {
            KillOnDrop(
                self.command(script).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("start"),
            )
        };
        let wait_for =
            |what, script| eventually(what, || run(&mut self.command(script), ""), |output| output.code == 0);
        let _ = run(&mut self.command("cat >/etc/firewalld/zones/public.xml"), zone).success();
        let bus = start("exec dbus-daemon --nofork --config-file /run/bus.conf");
        wait_for("the bus", "test -S /run/dbus/system_bus_socket");
        let daemon = start("echo $$ >/run/firewalld.id; exec firewalld --nofork --nopid");
        wait_for("firewalld", "firewall-cmd --state");
        [daemon, bus]
    }
}
