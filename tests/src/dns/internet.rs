//! A host with a node, its resolver, and a server that has all addresses that the resolver makes up.

use std::net::{IpAddr, UdpSocket};

use super::files::HostFiles;
use super::resolver::{Resolver, ask};
use crate::ctl::{self, CommandOutput};
use crate::eventually::eventually;
use crate::netns::{Host, Lan};
use crate::node::Node;
use crate::packets::{self, Listeners};
use crate::prerequisites;

/// The ports of the echo servers on the host and on the server.
const PORTS: [u16; 3] = [22, 443, 8443];

/// What [`Record::New`](super::Record::New) chooses from.
const NETWORKS: [&str; 2] = ["198.18.0.0/15", "2001:db8:18::/64"];

/// The three machines on one LAN.
pub struct Internet {
    /// The node on `h1`.
    pub node: Node,
    /// Its host.
    pub h1: Host,
    /// The files of that host.
    pub files: HostFiles,
    /// The host's resolver.
    pub resolver: Resolver,
    /// The machine of the resolver.
    pub dns: Host,
    /// The server.
    pub x: Host,
    /// The LAN.
    pub lan: Lan,
    _listeners: [Listeners; 2],
}

impl Internet {
    /// Builds the machines, and does not start the node.
    pub fn prepare() -> Internet {
        let lan = Lan::new();
        let (h1, dns, x) = (lan.host(2), lan.host(3), lan.host(9));
        for (network, gateway) in NETWORKS.into_iter().zip([x.ipv4.to_string(), x.ipv6.to_string()]) {
            x.namespace.ip(&["route", "add", "local", network, "dev", "lo"]);
            h1.namespace.ip(&["route", "add", network, "via", &gateway]);
        }
        let (files, mut node) = (HostFiles::new(dns.ipv4), Node::prepare(&h1, "h1", &[]));
        node.set_wrapper(&files.wrapper());
        let resolver = Resolver::start(&dns.namespace, &[dns.ipv4.into(), dns.ipv6.into()]);
        let listeners = [&h1, &x].map(|host| Listeners::new(&host.namespace, &PORTS));
        Internet { node, h1, files, resolver, dns, x, lan, _listeners: listeners }
    }

    /// Builds them, and protects the host with `--outgoing closed`.
    pub fn closed() -> Internet {
        let mut internet = Internet::prepare();
        internet.start_closed();
        internet
    }

    /// Starts the node, and protects its host with `--outgoing closed`.
    pub fn start_closed(&mut self) {
        self.start();
        self.change("protect --yes --now --ssh-port 22 --outgoing closed");
    }

    /// Starts the node, and waits until it takes rules by name.
    pub fn start(&mut self) {
        self.node.run();
        let ask = || self.ctl("allow 80/tcp --out --to *.example --dry-run");
        eventually("the feature level to rise", ask, |output| output.code == 0);
    }

    /// Runs `ctl` on the host. Its arguments have no blanks.
    pub fn ctl(&self, line: &str) -> CommandOutput {
        self.ctl_with(line, "")
    }

    /// The same with text on its standard input.
    pub fn ctl_with(&self, line: &str, input: &str) -> CommandOutput {
        let mut command = self.files.command(&self.h1.namespace, prerequisites::appliance());
        ctl::run(command.arg("ctl").arg("--socket").arg(self.node.socket()).args(line.split(' ')), input)
    }

    /// Runs a command that must succeed, and waits until the node enforces it.
    #[track_caller]
    pub fn change(&self, line: &str) -> String {
        let output = self.ctl(line).success();
        self.node.wait_enforced();
        output
    }

    /// The addresses that the C library of the host finds.
    pub fn lookup(&self, name: &str) -> Vec<IpAddr> {
        let found = ctl::run(self.files.command(&self.h1.namespace, "getent").args(["ahosts", name]), "");
        let lines = found.out.lines().filter(|line| line.contains("STREAM"));
        lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect()
    }

    /// The IPv4 address that the resolver gives to the host.
    #[track_caller]
    pub fn address(&self, name: &str) -> IpAddr {
        self.h1.namespace.inside(|| ask(self.dns.ipv4.into(), name, false)).expect("DNS works")
    }

    /// Whether the host can send a datagram to port 443. The kernel refuses a denied one at once, so this never waits.
    pub fn may_send(&self, to: IpAddr) -> bool {
        self.h1.namespace.inside(|| Internet::sends(to))
    }

    /// The same from the network namespace of the calling thread.
    pub fn sends(to: IpAddr) -> bool {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).expect("a socket");
        socket.send_to(b"first", (to, 443)).is_ok()
    }

    /// Whether a new TCP connection of the host carries data.
    pub fn connects(&self, to: IpAddr, port: u16) -> bool {
        packets::tcp(&self.h1.namespace, to, port)
    }

    /// Whether the first packet to a new address of this name passes.
    #[track_caller]
    pub fn learns(&self, name: &str) -> bool {
        self.may_send(self.address(name))
    }
}
