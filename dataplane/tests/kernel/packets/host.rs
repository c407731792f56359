//! The host under test: a network namespace with the interfaces of the recorded verdicts. The other end of each interface
//! is in a second namespace, which stands for all other hosts and workloads.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use appliance_dataplane::nft::{Ruleset, script};
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{IcmpMessage, Packet, Path};
use rustix::thread::CpuSet;
use socket2::{Domain, Protocol, Socket, Type};

use super::frame::{self, ICMP, ICMP_V6, Message, TCP, TTL, UDP};
use super::log::{GROUP, Logged, PacketLog};
use crate::netns::{NFT, Namespace};

/// The interfaces of the host, their addresses, and the networks behind them.
pub(crate) const LINKS: &[(&str, &[&str], &[&str])] = &[
    (
        "eth0",
        &["10.0.0.1/24", "10.0.0.2/24", "fd00:a::1/64"],
        &["default", "203.0.113.0/24", "2001:db8:a::/48", "::/0"],
    ),
    ("eth1", &["10.0.1.1/24", "fd00:b::1/64"], &["198.51.100.0/24", "2001:db8:b::/48"]),
    ("cali1", &[], &["10.65.0.2/32", "fd00:65::2/128"]),
    ("cali2", &[], &["10.65.0.3/32", "fd00:65::3/128"]),
];

/// Forwarding is on, and packets may have any source address and any checksum.
const SETTINGS: &[(&str, &str)] = &[
    ("ipv4/ip_forward", "1"),
    ("ipv6/conf/all/forwarding", "1"),
    ("ipv4/conf/all/rp_filter", "0"),
    ("ipv4/conf/default/rp_filter", "0"),
    ("ipv4/conf/default/accept_local", "1"),
    ("ipv6/conf/default/accept_ra", "0"),
    ("netfilter/nf_conntrack_checksum", "0"),
];

/// The translated destinations: whether the packet arrives from outside, protocol, old and new destination.
pub(crate) const TRANSLATIONS: &[(bool, u8, &str, &str)] = &[
    (true, TCP, "10.0.0.1:32010", "10.65.0.2:8055"),
    (true, UDP, "10.0.0.1:32011", "10.0.1.10:8056"),
    (true, TCP, "10.0.1.1:32012", "10.65.0.3:80"),
    (true, TCP, "10.0.0.2:32013", "10.0.0.1:8056"),
    (false, TCP, "10.96.0.10:80", "10.0.0.10:8055"),
    (false, UDP, "10.96.0.11:53", "10.0.0.130:8056"),
    (false, TCP, "10.96.0.12:443", "203.0.113.5:9000"),
    // Not in the recorded verdicts: IPv6, and destinations behind another interface than the old ones.
    (true, TCP, "[fd00:a::1]:32020", "[fd00:65::2]:8055"),
    (false, TCP, "[2001:db8:a::80]:80", "[fd00:a::10]:8056"),
    (false, TCP, "10.96.0.13:80", "10.0.1.10:80"),
    (false, TCP, "10.96.0.14:80", "10.65.0.2:8055"),
    (false, UDP, "10.96.0.15:53", "10.0.0.1:53"),
];

/// Sent after all others. When it has arrived, so have they.
const LAST: u16 = u16::MAX;

/// What happened to the first packet of a connection, and to the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The first packet was dropped.
    Dropped,
    /// The first packet passed.
    Passed {
        /// The destination at the end.
        destination: SocketAddr,
        /// Whether the answer passed. `None` if the message has no answer.
        answer: Option<bool>,
    },
}

/// The host, and the sockets that send its packets.
pub(crate) struct TestHost {
    /// Processes of the host send by the socket with an empty name, other hosts by that of the interface.
    sockets: BTreeMap<String, Raw>,
    log: PacketLog,
    links: BTreeMap<u32, String>,
    _outside: Namespace,
}

/// Sends complete packets of both families.
struct Raw {
    v4: Socket,
    v6: Socket,
}

impl TestHost {
    /// Prepares `host`, the namespace of the calling thread. The thread stays on one processor, because the kernel
    /// delivers its packets in order only then.
    pub(crate) fn new(host: &Namespace, processor: usize) -> TestHost {
        let mut processors = CpuSet::new();
        processors.set(processor);
        rustix::thread::sched_setaffinity(None, &processors).expect("stay on one processor");
        let outside = Namespace::new();
        configure(host, &outside);
        let mut sockets = std::thread::scope(|scope| {
            let open = || {
                outside.enter();
                let open = |(name, ..): &(&str, _, _)| ((*name).to_owned(), Raw::open(Some(*name)));
                LINKS.iter().map(open).collect::<BTreeMap<String, Raw>>()
            };
            scope.spawn(open).join().expect("open the sockets outside")
        });
        sockets.insert(String::new(), Raw::open(None));
        let links = host.run("ip -o link");
        let link = |line: &str| {
            let mut words = line.split([':', '@']).map(str::trim);
            Some((words.next()?.parse().ok()?, words.next()?.to_owned()))
        };
        let links = links.lines().filter_map(link).collect();
        let log = PacketLog::open().expect("receive logged packets");
        TestHost { sockets, log, links, _outside: outside }
    }

    /// Replaces the ruleset.
    pub(crate) fn load(&self, ruleset: &Ruleset) -> Result<(), String> {
        self.log.forget_connections().expect("forget all connections");
        nft(&script::boot(ruleset))
    }

    /// Sends the first packet of each connection, and then the answers to those that passed.
    pub(crate) fn send(&mut self, packets: &[Packet]) -> Vec<Verdict> {
        let numbered = packets.iter().enumerate().map(|(index, packet)| (index as u16 + 1, packet));
        for (id, packet) in numbered.clone() {
            let sender = packet.path.interface(InterfaceSide::Arriving).filter(|name| *name != "lo");
            self.sockets[sender.unwrap_or_default()].send(id, packet, Message::First);
        }
        let passed = self.passed();
        let mut answered = BTreeMap::new();
        for (id, packet) in numbered.clone() {
            let Some(answer) = passed.get(&id).and_then(|last| self.answer(packet, last)) else { continue };
            let sender = answer.path.interface(InterfaceSide::Arriving).filter(|name| *name != "lo");
            self.sockets[sender.unwrap_or_default()].send(id, &answer, Message::Answer);
            answered.insert(id, false);
        }
        let returned = self.passed();
        answered.iter_mut().for_each(|(id, passed)| *passed = returned.contains_key(id));
        let verdict = |(id, _)| match passed.get(&id) {
            None => Verdict::Dropped,
            Some(last) => {
                Verdict::Passed { destination: last.seen.destination, answer: answered.get(&id).copied() }
            }
        };
        numbered.map(verdict).collect()
    }

    /// Sends only the first packet of a connection. Each connection needs another `id`.
    pub(crate) fn passes(&mut self, id: u16, packet: &Packet) -> bool {
        let sender = packet.path.interface(InterfaceSide::Arriving).filter(|name| *name != "lo");
        self.sockets[sender.unwrap_or_default()].send(id, packet, Message::First);
        self.passed().contains_key(&id)
    }

    /// The packets at the end of the last hook, by number.
    fn passed(&mut self) -> BTreeMap<u16, Logged> {
        let path = Path::In { from: "eth0".to_owned() };
        let addresses = ["10.0.0.10:1", "10.0.0.1:1"].map(|text| text.parse().expect("an address"));
        self.sockets["eth0"].send(LAST, &Packet::new(path, UDP, addresses[0], addresses[1]), Message::First);
        let logged = self.log.read_until(LAST).expect("read the log");
        logged.into_iter().map(|packet| (packet.seen.id, packet)).collect()
    }

    /// The answer that the receiver would send.
    fn answer(&self, packet: &Packet, last: &Logged) -> Option<Packet> {
        let icmp = match packet.icmp {
            Some(message) => Some(IcmpMessage {
                r#type: answer_type(packet.protocol, message.r#type)?,
                code: message.code,
            }),
            None => None,
        };
        let path = match last.leaving.and_then(|index| self.links.get(&index)) {
            Some(name) => Path::In { from: name.clone() },
            None => Path::Out { to: "unknown".to_owned() },
        };
        let (source, destination) = (last.seen.destination, last.seen.source);
        Some(Packet { icmp, ..Packet::new(path, packet.protocol, source, destination) })
    }
}

impl Raw {
    fn open(interface: Option<&str>) -> Raw {
        let open = |domain| {
            let socket =
                Socket::new(domain, Type::RAW, Some(Protocol::from(255))).expect("open a raw socket");
            socket.bind_device(interface.map(str::as_bytes)).expect("bind the socket to an interface");
            socket
        };
        Raw { v4: open(Domain::IPV4), v6: open(Domain::IPV6) }
    }

    fn send(&self, id: u16, packet: &Packet, message: Message) {
        let socket = if packet.source.is_ipv4() { &self.v4 } else { &self.v6 };
        let address = SocketAddr::new(packet.destination.ip(), 0);
        // A denied packet of the host itself is an error here.
        match socket.send_to(&frame::write(id, packet, message), &address.into()) {
            Err(error) if error.kind() != std::io::ErrorKind::PermissionDenied => {
                panic!("cannot send {packet:?}: {error}")
            }
            _ => {}
        }
    }
}

/// The type of the ICMP answer to a request.
fn answer_type(protocol: u8, request: u8) -> Option<u8> {
    match (protocol, request) {
        (ICMP, 8) => Some(0),
        (ICMP, 13 | 15 | 17) | (ICMP_V6, 128 | 139) => Some(request + 1),
        _ => None,
    }
}

fn configure(host: &Namespace, outside: &Namespace) {
    for (setting, value) in SETTINGS {
        // The kernel uses the namespace of the calling thread.
        std::fs::write(format!("/proc/sys/net/{setting}"), value).expect("change a setting of the kernel");
    }
    for (number, (name, addresses, networks)) in LINKS.iter().enumerate() {
        // Without ARP, frames have the address of the sender as their destination, so both ends have the same.
        let mac = format!("02:00:00:00:00:0{number}");
        host.run(&format!(
            "ip link add {name} address {mac} type veth peer name {name} address {mac} netns {}",
            outside.name
        ));
        for namespace in [host, outside] {
            namespace.run(&format!("ip link set {name} arp off up"));
        }
        for address in *addresses {
            let nodad = if address.contains(':') { " nodad" } else { "" };
            host.run(&format!("ip address add {address} dev {name}{nodad}"));
        }
        for network in *networks {
            host.run(&format!("ip route add {network} dev {name}"));
        }
        outside.run(&format!("ip route add default dev {name} metric {}", number + 1));
        outside.run(&format!("ip -6 route add default dev {name} metric {}", number + 1));
    }
    outside
        .nft("table inet outside { chain in { type filter hook prerouting priority -400; policy drop; }; }");
    host.nft(&hooks());
}

/// The rules around the ruleset under test.
///
/// Each packet has its own conntrack zone, so packets with the same addresses and ports are different connections.
fn hooks() -> String {
    let first = format!("ip ttl != {TTL} drop; ip6 hoplimit != {TTL} drop;");
    let last = format!("ip id {LAST} log group {GROUP} drop;");
    let zone = "ct state untracked accept; meta nfproto ipv4 ct zone set ip id; meta nfproto ipv6 ct zone set @nh,16,16;";
    let at = |hook: &str, priority: i32, rules: &str| {
        format!(
            "chain {hook}{} {{ type filter hook {hook} priority {priority}; {rules} }};",
            if priority < 0 { format!("_{}", -priority) } else { "_last".to_owned() }
        )
    };
    let dnat = |arrives: bool| -> String {
        let translations = TRANSLATIONS.iter().filter(|(arriving, ..)| *arriving == arrives);
        let rule = |(_, protocol, old, new): &(bool, u8, &str, &str)| {
            let old: SocketAddr = old.parse().expect("an address and a port");
            let ip = if old.is_ipv4() { "ip" } else { "ip6" };
            let (address, port) = (old.ip(), old.port());
            format!("{ip} daddr {address} meta l4proto {protocol} th dport {port} dnat {ip} to {new};")
        };
        translations.map(rule).collect()
    };
    let end = i32::MAX - 1;
    [
        "table inet around {".to_owned(),
        at("prerouting", -400, &(last + &first)),
        at("output", -400, &first),
        at("prerouting", -250, zone),
        at("output", -250, zone),
        at("input", end, &format!("log group {GROUP};")),
        at("postrouting", end, &format!("oifname != \"lo\" log group {GROUP};")),
        format!("chain nat_in {{ type nat hook prerouting priority -100; {} }};", dnat(true)),
        format!("chain nat_out {{ type nat hook output priority -100; {} }};", dnat(false)),
        "}".to_owned(),
    ]
    .join(" ")
}

/// Runs a script. The process starts in the namespace of the calling thread.
fn nft(script: &str) -> Result<(), String> {
    #[expect(clippy::disallowed_methods, reason = "nft loads the ruleset, as at boot")]
    let mut command = Command::new(NFT);
    let mut child = command
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| error.to_string())?;
    let mut input = child.stdin.take().expect("a pipe");
    input.write_all(script.as_bytes()).map_err(|error| error.to_string())?;
    drop(input);
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}
