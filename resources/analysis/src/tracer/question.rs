//! The connection that a trace asks about, and the notation of its two ends: `10.0.0.5`, `host1:443/tcp`, `hep/host1-eth0/icmp:8`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use appliance_resources::packet::{
    CLIENT_PORT, ECHO_REQUEST, ECHO_REQUEST_V6, ICMP, ICMP_V6, IcmpMessage, Packet, TransportMessage,
    WITH_PORTS,
};
use appliance_resources::rule::domain::AddressNames;
use appliance_resources::services::protocol_number;
use appliance_resources::{ProtocolName, Status, message};

/// A connection that begins at `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The client.
    pub from: Peer,
    /// The server.
    pub to: Peer,
    /// The protocol with its ports, or with its ICMP message.
    pub message: TransportMessage,
    /// Where the packet arrives at the server or at the router. Without it, the route to the client decides.
    pub interface: Option<String>,
    /// Where the packet leaves the client or the router.
    pub out_interface: Option<String>,
    /// A host that forwards the packet, or the one that is meant if several have an address.
    pub via: Option<String>,
    /// The new destination, if a host translates it (DNAT).
    pub translated_to: Option<SocketAddr>,
    /// Whether the answer has a step for each rule that does not match, instead of one for its policy.
    pub each_rule: bool,
    /// How the way of the packet is found.
    pub assumptions: Assumptions,
    /// The DNS names by which each host knows a client and a server. Without any, only the names of the two ends count.
    pub names: BTreeMap<NamesAt, AddressNames>,
}

/// A host, a client and a server.
pub type NamesAt = (String, IpAddr, IpAddr);

/// What a question concludes from the networks of the hosts. By default, it uses only their routes and their DNAT rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Assumptions {
    /// An address belongs to the host that says that it has it now. A restricted host can lie, so no guard may use this.
    pub uses_present_addresses: bool,
    /// Without `via`, the packet passes a host that has one end as its guest, or that routes between the ends.
    pub finds_routers: bool,
    /// A packet from the internet can arrive at each uplink.
    pub tries_all_uplinks: bool,
    /// A broadcast reaches the hosts on its link, a client without an address can be on any link, and the peers of a VPN reach each
    /// other through its server.
    pub follows_links: bool,
    /// A packet that meets no known host gets no verdict, if the cluster has any policy.
    pub needs_host: bool,
    /// A host that forwards only for NAT denies other forwarded packets. A PolicyTest does not rely on that, because any program can
    /// switch forwarding on.
    pub limits_forwarding: bool,
}

/// One end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// An address, also one that belongs to no host of the cluster.
    Address(IpAddr),
    /// The name of a node or of a HostEndpoint.
    Name(String),
    /// The name of a node.
    Node(String),
    /// The name of a HostEndpoint.
    Endpoint(String),
    /// A name in DNS, which the caller has looked up.
    Domain {
        /// The name in the canonical form.
        name: String,
        /// Its addresses.
        addresses: Vec<IpAddr>,
    },
}

/// Why a text is no question. It names the field and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct QuestionError {
    /// The field, for example `to`.
    pub field: &'static str,
    /// What is wrong, and what to write.
    pub reason: message::Message,
}

impl QuestionError {
    pub(super) fn new(field: &'static str, reason: impl Into<message::Message>) -> QuestionError {
        QuestionError { field, reason: reason.into() }
    }
}

impl From<QuestionError> for Status {
    fn from(error: QuestionError) -> Status {
        Status::bad_field(&format!("spec.{}", error.field), error.reason)
    }
}

/// What `to` accepts, for error messages.
const EXAMPLES: &str =
    "write for example host1:443/tcp, 10.0.0.1:53/udp, [fd00::1]:443/tcp, host1/icmp:8 or host1/vrrp";

/// The parts of a text such as `host1:443/tcp`.
struct Parts<'a> {
    peer: Peer,
    port: Option<u16>,
    protocol: Option<&'a str>,
}

impl Question {
    /// A connection between two ends, on the way that their addresses decide.
    pub fn between(from: Peer, to: Peer, message: TransportMessage) -> Question {
        Question {
            from,
            to,
            message,
            interface: None,
            out_interface: None,
            via: None,
            translated_to: None,
            each_rule: false,
            assumptions: Assumptions::default(),
            names: BTreeMap::new(),
        }
    }

    /// The DNS names of a packet's addresses at a host. A client that looks up the name of its server has learned that address.
    pub(super) fn names_of(&self, node: &str, packet: &Packet) -> AddressNames {
        let (client, server) = (packet.source.ip(), packet.final_destination().ip());
        let mut names = AddressNames::default();
        // Each end counts alone, because NAT can lead to a server that the question does not have.
        for ((_, known_client, known_server), known) in
            self.names.iter().filter(|((host, ..), _)| host == node)
        {
            if *known_client == client {
                names.source.clone_from(&known.source);
            }
            if *known_server == server {
                names.destination.clone_from(&known.destination);
            }
        }

        names.source.extend(self.from.name_of(client));
        if packet.path.begins_here() {
            names.destination.extend(self.to.name_of(server));
        }
        names
    }

    /// Reads both ends. `from` is a peer, and `to` has a port and a protocol.
    pub fn new(from: &str, to: &str) -> Result<Question, QuestionError> {
        let client = parts(from).map_err(|reason| QuestionError::new("from", reason))?;
        if client.protocol.is_some() {
            let reason = "write one address or name; the protocol belongs to the other end";
            return Err(QuestionError::new("from", reason));
        }

        let server = parts(to).map_err(|reason| QuestionError::new("to", reason))?;
        let message =
            transport_message(&server, client.port).map_err(|reason| QuestionError::new("to", reason))?;
        let assumptions = Assumptions {
            uses_present_addresses: true,
            finds_routers: true,
            tries_all_uplinks: false,
            follows_links: true,
            needs_host: true,
            limits_forwarding: true,
        };
        Ok(Question { assumptions, ..Question::between(client.peer, server.peer, message) })
    }
}

impl Peer {
    fn name_of(&self, address: IpAddr) -> Option<String> {
        match self {
            Peer::Domain { name, addresses } if addresses.contains(&address) => Some(name.clone()),
            _ => None,
        }
    }
}

/// Splits the text of one end into its peer, its port and its protocol.
fn parts(text: &str) -> Result<Parts<'_>, String> {
    if text.contains('%') {
        return Err(format!(
            "{text:?} has a zone; write only the address, and name the interface separately"
        ));
    }

    let (named, rest): (fn(String) -> Peer, &str) = match text.split_once('/') {
        Some(("node", rest)) => (Peer::Node, rest),
        Some(("hep", rest)) => (Peer::Endpoint, rest),
        _ => (Peer::Name, text),
    };

    let (place, protocol) = match rest.split_once('/') {
        Some((place, protocol)) => (place, Some(protocol)),
        None => (rest, None),
    };
    if let Ok(address) = IpAddr::from_str(place) {
        return Ok(Parts { peer: Peer::Address(address), port: None, protocol });
    }

    let (name, port) = match place.rsplit_once(':') {
        Some((name, port)) => {
            let port = port.parse().ok().filter(|port| *port > 0);
            (name, Some(port.ok_or_else(|| format!("{text:?} has no port from 1 to 65535; {EXAMPLES}"))?))
        }
        None => (place, None),
    };

    let in_brackets = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    let peer = match IpAddr::from_str(in_brackets.unwrap_or(name)) {
        Ok(address) => Peer::Address(address),
        Err(_) if name.is_empty() || name.contains(['[', ']', ':']) => {
            return Err(format!("{text:?} has no address and no name; {EXAMPLES}"));
        }
        Err(_) => named(name.to_owned()),
    };
    Ok(Parts { peer, port, protocol })
}

/// The protocol with its ports or its ICMP type, from the text of the server. A port without a protocol means TCP.
fn transport_message(
    server: &Parts<'_>,
    client_port: Option<u16>,
) -> Result<TransportMessage, message::Message> {
    let (name, icmp) = match server.protocol {
        Some(protocol) => {
            protocol.split_once(':').map_or((protocol, None), |(name, icmp)| (name, Some(icmp)))
        }
        None if server.port.is_some() => ("tcp", None),
        None => {
            let problem = message::Message::from("its port is missing");
            return Err(problem.then("; ").then(EXAMPLES));
        }
    };

    let known = ProtocolName::ALL.iter().find(|known| known.as_str().eq_ignore_ascii_case(name));
    let protocol = known
        .map(|known| known.number())
        .or_else(|| protocol_number(name))
        .or_else(|| name.parse().ok().filter(|number| *number > 0));
    let protocol = protocol.ok_or_else(|| format!("{name:?} is no protocol; {EXAMPLES}"))?;
    match (WITH_PORTS.contains(&protocol), server.port) {
        (true, None) => return Err(format!("{name} needs a port; {EXAMPLES}").into()),
        (false, Some(_)) => return Err(format!("{name} has no ports; {EXAMPLES}").into()),
        _ => {}
    }

    let default_type = match protocol {
        ICMP => Some(ECHO_REQUEST),
        ICMP_V6 => Some(ECHO_REQUEST_V6),
        _ if icmp.is_some() => return Err(format!("only icmp and icmpv6 have a type; {EXAMPLES}").into()),
        _ => None,
    };

    let icmp = default_type.map(|default| icmp_message(icmp, default)).transpose()?;
    let source_port = if server.port.is_some() { client_port.unwrap_or(CLIENT_PORT) } else { 0 };
    Ok(TransportMessage { protocol, source_port, port: server.port.unwrap_or(0), icmp })
}

/// `TYPE` or `TYPE:CODE`.
fn icmp_message(text: Option<&str>, default: u8) -> Result<IcmpMessage, String> {
    let Some(text) = text else { return Ok(IcmpMessage { r#type: default, code: 0 }) };
    let (r#type, code) = text.split_once(':').unwrap_or((text, "0"));
    match (r#type.parse(), code.parse()) {
        (Ok(r#type), Ok(code)) => Ok(IcmpMessage { r#type, code }),
        _ => Err(format!("{text:?} is no ICMP type; write for example icmp:8 or icmp:3:4")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(to: &str, expected: &str) {
        let found = match Question::new("10.0.0.5", to) {
            Ok(Question { to, message, .. }) => {
                let icmp = message.icmp.map(|icmp| format!(" {}/{}", icmp.r#type, icmp.code));
                format!("{to:?} {}:{}{}", message.protocol, message.port, icmp.unwrap_or_default())
            }
            Err(error) => error.to_string().split(';').next().unwrap_or_default().to_owned(),
        };
        assert_eq!(found, expected, "{to}");
    }

    #[test]
    fn server_has_many_forms() {
        check("10.0.0.1:443/tcp", "Address(10.0.0.1) 6:443");
        check("10.0.0.1:443", "Address(10.0.0.1) 6:443");
        check("[fd00::1]:53/udp", "Address(fd00::1) 17:53");
        check("fd00::1/icmpv6", "Address(fd00::1) 58:0 128/0");
        check("host1:443/TCP", "Name(\"host1\") 6:443");
        check("host1.example:443/sctp", "Name(\"host1.example\") 132:443");
        check("node/host1:443/tcp", "Node(\"host1\") 6:443");
        check("hep/host1-eth0:443/tcp", "Endpoint(\"host1-eth0\") 6:443");
        check("hep/host1-eth0/icmp:8", "Endpoint(\"host1-eth0\") 1:0 8/0");
        check("host1/icmp:3:4", "Name(\"host1\") 1:0 3/4");
        check("224.0.0.18/VRRP", "Address(224.0.0.18) 112:0");
        check("host1/proto/103", "Name(\"host1\") 103:0");
        check("host1/47", "Name(\"host1\") 47:0");
    }

    #[test]
    fn errors_name_the_end_and_the_fix() {
        check("host1", "to: its port is missing");
        check("host1/tcp", "to: tcp needs a port");
        check("host1:443/icmp", "to: icmp has no ports");
        check("host1:443/tcp:8", "to: only icmp and icmpv6 have a type");
        check("host1:0/tcp", "to: \"host1:0/tcp\" has no port from 1 to 65535");
        check("host1:https/tcp", "to: \"host1:https/tcp\" has no port from 1 to 65535");
        check("host1:443/http", "to: \"http\" is no protocol");
        check("host1/icmp:echo", "to: \"echo\" is no ICMP type");
        check(":443/tcp", "to: \":443/tcp\" has no address and no name");
        check("fd00::1:x", "to: \"fd00::1:x\" has no port from 1 to 65535");
        let error = Question::new("host2/tcp", "host1:443").expect_err("a protocol");
        assert_eq!(error.field, "from");
    }

    #[test]
    fn ends_can_be_written_again() {
        for to in
            ["10.0.0.1:443/tcp", "[fd00::1]:53/udp", "10.0.0.1/icmp:8", "10.0.0.1/icmp:3:4", "fd00::1/47"]
        {
            let question = Question::new("[fd00::2]:123", to).expect("a question");
            let Peer::Address(address) = question.to else { panic!("{to}") };
            assert_eq!(question.message.server(address), to);
        }
        let question = Question::new("[fd00::2]:123", "[fd00::1]:123/udp").expect("a question");
        assert_eq!(question.message.client("fd00::2".parse().expect("an address")), "[fd00::2]:123");
    }

    #[test]
    fn client_can_name_its_port() {
        let port = |from| Question::new(from, "host1:123/udp").map(|question| question.message.source_port);
        assert_eq!((port("host2:123"), port("host2")), (Ok(123), Ok(CLIENT_PORT)));
    }
}
