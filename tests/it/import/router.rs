//! A router with a node and with the programs of the other firewalls, whose files are private.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;
use std::time::Duration;

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::eventually;
use appliance_tests::other_firewalls::OtherFirewalls;
use appliance_tests::packets::{carries_data, open};
use appliance_tests::prerequisites::appliance;
use appliance_tests::router::Routed;
use appliance_tests::tree::root;

use super::probes::{Probe, Prober, Service};

/// Between two rounds of probes. Each opens hundreds of sockets, and would otherwise take the CPU from the steps that it watches.
const PROBE_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Router {
    pub(super) firewalls: OtherFirewalls,
    prober: Prober,
    pub(super) hosts: Routed,
}

impl Router {
    pub(super) fn new(backend: &str) -> Router {
        let hosts = Routed::new();
        let firewalls = OtherFirewalls::install(&hosts.r1.namespace, backend);
        let router = Router { firewalls, prober: Prober::new(&hosts), hosts };
        eventually("all neighbours", || router.prober.send(&router.hosts).1, BTreeSet::is_empty);
        eventually(
            "the feature level",
            || router.shell("appliance deny 1 --on eth0 --dry-run"),
            |output| output.code == 0,
        );
        router
    }

    pub(super) fn command(&self, script: &str) -> Command {
        let script = format!("appliance() {{ '{}' \"$@\"; }}\n{script}", appliance().display());
        let mut command = self.firewalls.command(&script);
        command
            .env("APPLIANCE_SOCKET", self.hosts.node.socket())
            .env("DATA", root().join("tests/data/import"));
        command.env_remove("SSH_CONNECTION");
        command
    }

    pub(super) fn shell(&self, script: &str) -> CommandOutput {
        run(&mut self.command(script), "")
    }

    /// The probes that pass.
    pub(super) fn passing(&self) -> BTreeSet<Probe> {
        let _ = self.shell("conntrack -F").success();
        self.prober.send(&self.hosts).0
    }

    /// The import announces that a port forward applies at all addresses of the host, and for the network of its target. These are the
    /// probes that may pass because of that.
    fn at_other_address(&self, passing: &BTreeSet<Probe>, output: &str) -> BTreeSet<Probe> {
        let is_forwarded = |(_, destination, service): &&Probe| {
            let Service::Tcp(port) = service else { return false };
            *destination == self.hosts.r1.ipv4 && output.contains(&format!("port-forward {port}/tcp "))
        };
        let is_outside = |(client, ..): &&Probe| *client != self.hosts.p1.ipv4;

        let forwarded = passing.iter().filter(is_forwarded).filter(is_outside);
        let has_hairpin =
            output.contains("with --address also works for clients in the network of its target");

        let mut announced = BTreeSet::new();
        for (client, destination, service) in forwarded {
            announced.insert((*client, [198, 51, 100, 1].into(), *service));
            announced.extend(has_hairpin.then_some((self.hosts.p1.ipv4.into(), *destination, *service)));
        }
        announced
    }

    /// Imports with these arguments, and runs the printed steps while packets flow. Returns the output of the import.
    pub(super) fn switch(&self, arguments: &str) -> String {
        let before = self.passing();
        let import = format!("appliance import --yes --now --wait --ssh-port 22 {arguments}");
        let output = self.shell(&import).success();
        let may_pass = &before | &self.at_other_address(&before, &output);

        let history = || self.shell("appliance history").success();
        let first = history();
        let _ = self.shell(&import).success();
        assert_eq!(
            first.lines().count(),
            history().lines().count(),
            "a second import has changed something\n{output}"
        );

        let printed = self.shell("appliance import --steps").success();
        let steps = printed.split_once("run as root:\n").map_or("", |(_, steps)| steps);
        let Routed { r1, p0, .. } = &self.hosts;
        let has_ssh = before.contains(&(p0.ipv4.into(), r1.ipv4.into(), Service::Tcp(22)));
        let mut session = has_ssh.then(|| open(&p0.namespace, r1.ipv4.into(), 22).expect("a session"));
        thread::scope(|threads| {
            let running = threads.spawn(|| self.shell(steps).success());
            while !running.is_finished() {
                let opened = &self.prober.send(&self.hosts).0 - &may_pass;
                assert!(opened.is_empty(), "opened: {opened:?}\n{output}{steps}");
                assert!(session.as_mut().is_none_or(carries_data), "SSH has ended\n{steps}");
                thread::sleep(PROBE_PAUSE);
            }
        });
        let after = self.passing();
        assert!(
            before.is_subset(&after) && after.is_subset(&may_pass),
            "opened: {:?}\nclosed: {:?}\n{output}{steps}",
            &after - &may_pass,
            &before - &after
        );
        let again = self.shell(&import.replace(arguments, "")).success();
        assert!(again.starts_with("No other firewall"), "{again}");
        output
    }
}
