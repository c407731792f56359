//! A host with a node between three networks and its containers, and the connections that pass it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use appliance_tests::ctl::run;
use appliance_tests::delivery::until_delivered;
use appliance_tests::eventually::eventually;
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::other_firewalls::OtherFirewalls;
use appliance_tests::prerequisites::appliance;
use appliance_tests::tree::root;
use socket2::{Domain, Socket, Type};

/// Each machine with its bridge at the host, its network N and its number M. Its addresses are 10.N.0.M and fd0N::M.
const MACHINES: [(&str, &str, u8, u8); 7] = [
    ("outside", "bridge0", 1, 2),
    ("lan", "lan0", 2, 2),
    ("dmz", "dmz0", 3, 2),
    ("web", "docker0", 4, 2),
    ("mail", "br-mail", 5, 2),
    ("spam", "br-mail", 5, 3),
    ("secret", "br-inner", 6, 2),
];

/// Each machine listens on these ports, and so does the host.
const PORTS: [u16; 2] = [80, 81];

/// The probes to the outer address of the host also try the published and the forwarded ports, and one of the cluster.
const HOST_PORTS: [u16; 6] = [80, 81, 2380, 5432, 8000, 8080];

/// Texts such as `lan > outside:80 tcp6`. UDP counts without a response, so it shows a path that is open in one direction.
pub(super) type Connections = BTreeSet<String>;

pub(super) struct Site {
    pub(super) firewalls: OtherFirewalls,
    pub(super) node: Node,
    machines: Vec<Machine>,
    servers: Vec<(TcpListener, UdpSocket)>,
    _host: Host,
    _lan: Lan,
}

struct Machine {
    name: &'static str,
    namespace: Namespace,
    addresses: [IpAddr; 2],
}

impl Site {
    /// The host forwards nothing yet. `backend` is that of iptables.
    pub(super) fn new(backend: &str) -> Site {
        let lan = Lan::new();
        let host = lan.host(1);
        let machines = Vec::from(MACHINES.map(|machine| Machine::attach(&host.namespace, machine)));
        assert_eq!(host.namespace.shell("echo 0 >/proc/sys/net/ipv4/ip_forward"), "");

        let namespaces = machines.iter().map(|machine| &machine.namespace).chain([&*host.namespace]);
        let servers = namespaces.flat_map(|namespace| namespace.inside(|| PORTS.map(listen))).collect();

        let firewalls = OtherFirewalls::install(&host.namespace, backend);
        let mut node = Node::prepare(&host, "h1", &[]);
        node.set_wrapper(&firewalls.wrapper().each_ref().map(String::as_str));
        node.run();

        let needs_newest_level = || node.ctl(&["port-forward", "80", "--to", ":81", "--dry-run"]);
        eventually("the feature level to rise", needs_newest_level, |output| output.code == 0);

        Site { firewalls, node, machines, servers, _host: host, _lan: lan }
    }

    /// Runs a script on the host, where it must succeed. Returns its output and its warnings.
    #[track_caller]
    pub(super) fn shell(&self, script: &str) -> String {
        let mut command = self.firewalls.command(&format!("appliance() {{ \"$BINARY\" \"$@\"; }}\n{script}"));
        command.env("BINARY", appliance()).env("APPLIANCE_SOCKET", self.node.socket()).env("SOURCE", root());

        let output = run(command.env_remove("SSH_CONNECTION"), "");
        let warnings = output.err.clone();
        output.success() + &warnings
    }

    /// What a command of `ctl` shows at a terminal.
    pub(super) fn at_terminal(&self, command: &str) -> String {
        self.shell(&format!(
            "TERM=xterm NO_COLOR=1 script -qec \"stty cols 200; $BINARY {command}\" /dev/null"
        ))
    }

    /// Runs a script, which must close nothing. Returns what it has opened.
    #[track_caller]
    pub(super) fn opened_by(&self, script: &str) -> Connections {
        let before = self.passing();
        self.shell(script);
        let after = self.passing();

        assert!(before.is_subset(&after), "{script}\nhas closed {:?}", &before - &after);
        &after - &before
    }

    pub(super) fn passing(&self) -> Connections {
        self.shell("conntrack -F");

        let mut passing = Connections::new();
        for client in &self.machines {
            let handshakes =
                until_delivered(&client.namespace, || client.namespace.inside(|| self.probe(client)));
            passing.extend(
                handshakes.into_iter().filter(|(_, socket)| socket.peer_addr().is_ok()).map(|(name, _)| name),
            );
        }

        let mut buffer = [0; 64];
        for (tcp, udp) in &self.servers {
            while tcp.accept().is_ok() {}
            while let Ok(length) = udp.recv(&mut buffer) {
                passing.insert(String::from_utf8_lossy(&buffer[..length]).into_owned());
            }
        }
        passing
    }

    /// Sends a datagram to each server, and begins a handshake with it.
    fn probe(&self, client: &Machine) -> Vec<(String, Socket)> {
        let others = self.machines.iter().filter(|machine| machine.name != client.name);
        let mut servers = Vec::from(HOST_PORTS.map(|port| ("host", addresses(1, 1), port)));
        servers.extend(others.flat_map(|machine| PORTS.map(|port| (machine.name, machine.addresses, port))));

        let mut handshakes = Vec::new();
        for (server, addresses, port) in servers {
            for (version, address) in [4, 6].into_iter().zip(addresses) {
                let to = SocketAddr::new(address, port);
                let name = |protocol| format!("{} > {server}:{port} {protocol}{version}", client.name);
                let open = |kind: Type| {
                    Socket::new(Domain::for_address(to), kind.nonblocking(), None).expect("a socket")
                };
                open(Type::DGRAM).send_to(name("udp").as_bytes(), &to.into()).expect("a route");

                let socket = open(Type::STREAM);
                let _ = socket.connect(&to.into());
                handshakes.push((name("tcp"), socket));
            }
        }
        handshakes
    }
}

impl Machine {
    /// The machine sends all packets to the host, so those to its neighbour meet FORWARD also without the module br_netfilter.
    fn attach(host: &Namespace, (name, bridge, network, number): (&'static str, &str, u8, u8)) -> Machine {
        let namespace = Namespace::new(name);
        let [gateway, gateway6] = addresses(network, 1);
        let [own, own6] = addresses(network, number);

        let at_host = format!(
            "[ -e /sys/class/net/{bridge} ] || ip link add {bridge} up address 2:0:0:0:0:{network} type bridge mcast_snooping 0
            ip address replace {gateway}/24 dev {bridge}; ip address replace {gateway6}/64 dev {bridge} nodad
            ip link add veth-{name} up master {bridge} type veth peer name eth0 address 2:0:0:0:{network}:{number} netns {}
            bridge link set dev veth-{name} hairpin on",
            namespace.name()
        );
        assert_eq!(host.shell(&at_host), "");

        let at_machine = format!(
            "for setting in /proc/sys/net/ipv?/conf/*/accept_redirects; do echo 0 >$setting; done
            ip link set eth0 up; ip address add {own} dev eth0; ip address add {own6} dev eth0 nodad
            for gateway in {gateway} {gateway6}; do
                ip route add default via $gateway dev eth0 onlink; ip neighbour replace $gateway dev eth0 lladdr 2:0:0:0:0:{network}
            done"
        );
        assert_eq!(namespace.shell(&at_machine), "");

        // Each probe is sent only once, so it must wait neither for the link nor for neighbour discovery.
        let states =
            || host.shell(&format!("cd /sys/class/net; cat {bridge}/operstate veth-{name}/brport/state"));
        eventually("the bridge to forward", states, |states| states == "up\n3\n");
        for address in [own, own6] {
            host.ip(&[
                "neighbour",
                "replace",
                &address.to_string(),
                "dev",
                bridge,
                "lladdr",
                &format!("2:0:0:0:{network}:{number}"),
            ]);
        }

        Machine { name, namespace, addresses: [own, own6] }
    }
}

/// Each of the paths with each of the protocols, such as `tcp4`.
pub(super) fn connections(paths: &[&str], protocols: &str) -> Connections {
    paths
        .iter()
        .flat_map(|path| protocols.split(' ').map(move |protocol| format!("{path} {protocol}")))
        .collect()
}

/// The part of a printed text after `beginning`, up to `end` or to the end of the text.
#[track_caller]
pub(super) fn between<'a>(text: &'a str, beginning: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(beginning).unwrap_or_else(|| panic!("no {beginning:?} in {text}"));

    rest.split(end).next().unwrap_or(rest)
}

fn addresses(network: u8, number: u8) -> [IpAddr; 2] {
    [[10, network, 0, number].into(), [0xfd00 + u16::from(network), 0, 0, 0, 0, 0, 0, number.into()].into()]
}

fn listen(port: u16) -> (TcpListener, UdpSocket) {
    let tcp = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).expect("a port");
    let udp = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).expect("a port");

    tcp.set_nonblocking(true).expect("a flag");
    udp.set_nonblocking(true).expect("a flag");
    (tcp, udp)
}
