//! The ports of `allow` and `deny`: numbers, ranges, protocols and the names of services.

use std::fmt;

use appliance_resources::message::Flag;
use appliance_resources::services::{
    CLUSTER_SOFTWARE, PROTOCOL_PREFIX, protocol_number, protocol_text, services,
};
use appliance_resources::{Action, Message, Port, Protocol, ProtocolName, Rule, parse_net};

use crate::suggestion::closest;

/// What one rule is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// All packets.
    Any,
    /// Echo requests.
    Ping,
    /// All packets with this protocol number.
    Protocol(u8),
    /// Without a protocol, TCP and UDP.
    Range {
        /// The first port.
        first: u16,
        /// The last port.
        last: u16,
        /// TCP, UDP or SCTP.
        protocol: Option<ProtocolName>,
    },
}

impl Ports {
    /// Parses arguments, each of which can be a list. As in ufw, a protocol at the end of `80,443/tcp` is for all numbers.
    /// `system` is the content of `/etc/services`, for the names that are not built in.
    pub fn parse(arguments: &[String], system: &str) -> Result<Vec<Ports>, Message> {
        let mut all = Vec::new();
        for (item, parsed) in Ports::parse_items(arguments, system) {
            let of_item = match parsed {
                Ok(ports) => vec![ports],
                Err(why) => Ports::of_software(item).ok_or(why)?,
            };
            for ports in of_item {
                if !all.contains(&ports) {
                    all.push(ports);
                }
            }
        }
        Ok(all)
    }

    /// The ports for a built-in name of cluster software, such as `galera`.
    pub fn of_software(name: &str) -> Option<Vec<Ports>> {
        let (_, ports) = CLUSTER_SOFTWARE.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;

        ports.split(',').map(|item| one(item, "").ok()).collect()
    }

    /// Each item of the arguments with its own result, for a caller that knows further names.
    pub fn parse_items<'a>(arguments: &'a [String], system: &str) -> Vec<(&'a str, Result<Ports, Message>)> {
        let mut all = Vec::new();
        for argument in arguments {
            let items: Vec<&str> =
                argument.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
            let shared = match items.last().and_then(|last| last.split_once('/')) {
                Some((_, protocol)) if argument.matches('/').count() == 1 => transport(protocol),
                _ => None,
            };

            for item in items {
                let text = match (range(item), shared) {
                    (Some(_), Some(protocol)) => format!("{item}/{}", protocol.as_str()),
                    _ => item.to_owned(),
                };
                all.push((item, one(&text, system)));
            }
        }
        all
    }

    /// Whether one of the `others` has these ports, for each of their protocols.
    pub fn is_within(self, others: &[Ports]) -> bool {
        let Ports::Range { first, last, protocol } = self else {
            return others.contains(&self) || others.contains(&Ports::Any);
        };

        let protocols = protocol.map_or(vec![ProtocolName::Tcp, ProtocolName::Udp], |name| vec![name]);
        protocols
            .into_iter()
            .all(|name| others.iter().any(|other| other.has(name, first) && other.has(name, last)))
    }

    /// Whether both have a packet in common.
    pub(crate) fn overlaps(self, other: Ports) -> bool {
        let has_start_of = |one: Ports, other: Ports| match other {
            Ports::Range { first, .. } => [ProtocolName::Tcp, ProtocolName::Udp, ProtocolName::Sctp]
                .into_iter()
                .any(|name| one.has(name, first) && other.has(name, first)),
            _ => other.is_within(&[one]),
        };
        has_start_of(self, other) || has_start_of(other, self)
    }

    /// The protocol and the ports of a rule. `None` for a named port, and for other ICMP messages than echo requests.
    pub(crate) fn of_rule(rule: &Rule) -> Option<Vec<Ports>> {
        let Some(protocol) = rule.protocol else { return Some(vec![Ports::Any]) };
        if rule.icmp.is_some() {
            let is_ping = |ping: &Rule| (ping.protocol, &ping.icmp) == (rule.protocol, &rule.icmp);
            return Rule::ping(rule.action).iter().any(is_ping).then(|| vec![Ports::Ping]);
        }
        if rule.destination.ports.is_empty() {
            return Some(vec![Ports::Protocol(protocol.number())]);
        }
        let Protocol::Name(name) = protocol else { return None };
        let range = |port: &Port| match port {
            Port::Range { min, max } => Some(Ports::Range { first: *min, last: *max, protocol: Some(name) }),
            _ => None,
        };
        rule.destination.ports.iter().map(range).collect()
    }

    /// One rule for each protocol.
    pub(crate) fn rules(self, action: Action) -> Vec<Rule> {
        let rule = |protocol| Rule { protocol: Some(protocol), ..Rule::new(action) };
        match self {
            Ports::Any => vec![Rule::new(action)],
            Ports::Protocol(number) => vec![rule(Protocol::Number(number))],
            Ports::Ping => Rule::ping(action).into(),
            Ports::Range { first, last, protocol } => {
                let with_ports = |name| {
                    let mut rule = rule(Protocol::Name(name));
                    rule.destination.ports = vec![Port::Range { min: first, max: last }];
                    rule
                };
                protocol
                    .map_or(vec![ProtocolName::Tcp, ProtocolName::Udp], |name| vec![name])
                    .into_iter()
                    .map(with_ports)
                    .collect()
            }
        }
    }

    /// Whether the rule covers this port of this protocol.
    pub(crate) fn has(self, wanted: ProtocolName, port: u16) -> bool {
        match self {
            Ports::Any => true,
            Ports::Range { first, last, protocol } => {
                protocol.is_none_or(|protocol| protocol == wanted) && (first..=last).contains(&port)
            }
            Ports::Protocol(number) => number == wanted.number(),
            Ports::Ping => false,
        }
    }

    /// The same for the number of any protocol.
    pub fn has_number(self, protocol: u8, port: u16) -> bool {
        let name = ProtocolName::ALL.iter().find(|name| name.number() == protocol);

        name.map_or(self == Ports::Protocol(protocol), |name| self.has(*name, port))
    }

    pub(crate) fn is_only_tcp_port(self, port: u16) -> bool {
        self.has(ProtocolName::Tcp, port) && matches!(self, Ports::Range { first, last, .. } if first == last)
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ports::Any => formatter.write_str("any"),
            Ports::Ping => formatter.write_str("ping"),
            Ports::Protocol(number) => formatter.write_str(&protocol_text(*number)),
            Ports::Range { first, last, protocol } => {
                let end = if first == last { String::new() } else { format!("-{last}") };
                let protocol =
                    protocol.map(|name| format!("/{}", name.as_str().to_lowercase())).unwrap_or_default();
                write!(formatter, "{first}{end}{protocol}")
            }
        }
    }
}

/// Parses one item, such as `443/tcp`, `6000-6007`, `https` or `vrrp`. `system` is the content of `/etc/services`.
fn one(typed: &str, system: &str) -> Result<Ports, Message> {
    let text = &*typed.to_lowercase();
    if let Some(number) = protocol_number(text) {
        return Ok(Ports::Protocol(number));
    }
    if text.starts_with(PROTOCOL_PREFIX) {
        return Err(format!("{text}: the numbers of protocols are from 1 to 255").into());
    }

    if parse_net(text).is_some() {
        let in_rule = format!("a client belongs into a rule: appliance allow PORT --from {text}");
        let problem = Message::from(format!("{text} is an address, not a port; "));
        return Err(problem.hint(Flag::From, format!("write --from {text}"), in_rule));
    }

    // The protocol can stand on either side of the slash.
    let (name, protocol) = match text.split_once('/') {
        None => (text, None),
        Some((left, right)) => match (transport(left), transport(right)) {
            (_, Some(protocol)) => (left, Some(protocol)),
            (Some(protocol), None) => (right, Some(protocol)),
            (None, None) => {
                return Err(format!("{text}: the protocol must be tcp, udp or sctp, not {right:?}").into());
            }
        },
    };

    // `usual` is the protocol of a named service, which applies unless the user has given one.
    let (first, last, usual) = match (range(name), name) {
        (Some((first, last)), _) => (first, last, None),
        (None, "any" | "all") if protocol.is_none() => return Ok(Ports::Any),
        (None, "any" | "all") => (1, u16::MAX.into(), None),
        (None, "ping" | "icmp") => return Ok(Ports::Ping),
        (None, "from" | "to" | "port" | "proto" | "in" | "out" | "on") => {
            return Err(Message::from(format!("{name:?} is no port; ")).hint(
                Flag::From,
                "write it like this: 5432/tcp --from 10.0.0.0/24 --to db1",
                "write a port such as 5432/tcp",
            ));
        }
        (None, _) => {
            let spelling = typed.split('/').find(|part| part.to_lowercase() == name).unwrap_or(name);
            service(spelling, protocol, system)?
        }
    };

    match (u16::try_from(first), u16::try_from(last)) {
        (Ok(first @ 1..), Ok(last)) if first <= last => {
            Ok(Ports::Range { first, last, protocol: protocol.or(usual) })
        }
        _ => Err(format!("{text}: ports are from 1 to 65535, and a range begins with its lower port").into()),
    }
}

/// The first and the last port of a service, and its protocol if it has only one. An entry with the `wanted` protocol is preferred.
fn service(
    typed: &str,
    wanted: Option<ProtocolName>,
    system: &str,
) -> Result<(u64, u64, Option<ProtocolName>), String> {
    let name = &*typed.to_lowercase();
    let mut entries: Vec<&str> =
        services().filter(|(known, _)| *known == name).map(|(_, ports)| ports).collect();
    if entries.is_empty() {
        entries = in_system(system, typed);
    }

    let has_protocol =
        |entry: &&&str| entry.split_once('/').and_then(|(_, protocol)| transport(protocol)) == wanted;
    let found = entries.iter().find(has_protocol).or(entries.first()).and_then(|entry| {
        let (ports, protocol) = entry.split_once('/').unwrap_or((entry, ""));
        let (first, last) = range(ports)?;
        let has_both =
            ["tcp", "udp"].iter().all(|protocol| entries.contains(&format!("{ports}/{protocol}").as_str()));
        Some((first, last, transport(protocol).filter(|_| !has_both)))
    });
    found.ok_or_else(|| {
        if let Some((_, ports)) = CLUSTER_SOFTWARE.iter().find(|(known, _)| *known == name) {
            return format!("{name} stands for {ports}; write one of these ports");
        }

        let hint = closest(name, services().chain(CLUSTER_SOFTWARE).map(|(name, _)| name))
            .map(|name| format!("did you mean {name}? Otherwise "))
            .unwrap_or_default();
        format!("{name:?} is no port and no known service; {hint}write the number, for example 8080/tcp")
    })
}

/// The ports of a service in the text of `/etc/services`, such as `22/tcp`. As in the C library, a line that is not valid is skipped, and
/// the case of a name matters. Another case counts only if no line has that of the name.
fn in_system<'a>(services: &'a str, name: &str) -> Vec<&'a str> {
    let entries = |is_name: &dyn Fn(&str) -> bool| {
        let entry = |line: &'a str| {
            let mut words = line.trim_start_matches('\u{feff}').split('#').next()?.split_whitespace();
            let official = words.next()?;
            let ports = words.next().filter(|ports| is_system_port(ports))?;
            (is_name(official) || words.any(is_name)).then_some(ports)
        };
        Vec::from_iter(services.lines().filter_map(entry))
    };

    let exact = entries(&|word| word == name);
    if exact.is_empty() { entries(&|word| word.eq_ignore_ascii_case(name)) } else { exact }
}

/// Whether a word in `/etc/services` is a valid port of TCP, UDP or SCTP. The file also has the ports of other protocols, such as
/// AppleTalk's.
fn is_system_port(text: &str) -> bool {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));

    transport(protocol).is_some() && range(ports).is_some_and(|(_, last)| last <= u16::MAX.into())
}

fn range(text: &str) -> Option<(u64, u64)> {
    let (first, last) = text.split_once(['-', ':']).unwrap_or((text, text));
    first.parse().ok().zip(last.parse().ok())
}

fn transport(name: &str) -> Option<ProtocolName> {
    [ProtocolName::Tcp, ProtocolName::Udp, ProtocolName::Sctp]
        .into_iter()
        .find(|known| known.as_str().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let arguments: Vec<String> = text.split('|').map(str::to_owned).collect();
        Ports::parse(&arguments, "").map_or_else(
            |error| error.to_string(),
            |all| all.iter().map(Ports::to_string).collect::<Vec<_>>().join(" "),
        )
    }

    #[test]
    fn ports_are_read_as_people_type_them() {
        for (text, expected) in [
            ("443|53/UDP|tcp/8080", "443 53/udp 8080/tcp"),
            ("6000:6007/tcp|8000-8100", "6000-6007/tcp 8000-8100"),
            ("80, 443,8000:8010/tcp,", "80/tcp 443/tcp 8000-8010/tcp"),
            ("53,80/tcp,123/udp", "53 80/tcp 123/udp"),
            ("https,443/tcp|OpenSSH|dns|dns/udp|mosh", "443/tcp 22/tcp 53 53/udp 60000-61000/udp"),
            ("any|any/udp|ping|vrrp|proto/50,proto/103", "any 1-65535/udp ping vrrp esp proto/103"),
        ] {
            assert_eq!(read(text), expected);
        }
    }

    #[test]
    fn error_says_what_to_write() {
        for (text, expected) in [
            ("0", "ports are from 1 to 65535"),
            ("65536", "ports are from 1 to 65535"),
            ("90-80", "begins with its lower port"),
            ("80/http", "must be tcp, udp or sctp"),
            ("postgrsql", "did you mean postgresql?"),
            ("10.0.0.0/8", "write --from 10.0.0.0/8"),
            ("from|10.0.0.1", "write it like this"),
        ] {
            assert!(read(text).contains(expected), "{text}: {}", read(text));
        }
    }

    #[test]
    fn other_services_are_those_of_the_system() {
        let services = "# kerberos 1/tcp\nkerberos\t88/tcp\t\tkrb5 # v5\nkerberos 88/udp krb5\n\nkrb5\n";
        assert_eq!(in_system(services, "krb5"), ["88/tcp", "88/udp"]);
    }

    #[test]
    fn system_services_are_read_as_the_c_library_reads_them() {
        let services = "\u{feff}shopDB 7001/tcp\r\nshopdb 7002/tcp\nrtmp 1/ddp\nrtmp 1935/tcp\nbroken x/tcp\nbroken 70000/tcp\n\
                        broken 7003/tcp#comment\nsplit 7004/tcp\n  split\x0b7005/udp\nzip 6/ddp\nOnly 7006/udp";
        let read = |name: &str| {
            Ports::parse(&[name.to_owned()], services).map(|all| all[0].to_string()).unwrap_or_default()
        };

        for (name, expected) in [
            ("shopDB", "7001/tcp"),
            ("shopdb", "7002/tcp"),
            ("only", "7006/udp"),
            ("rtmp", "1935/tcp"),
            ("broken", "7003/tcp"),
            ("split", "7004/tcp"),
            ("split/udp", "7005/udp"),
            ("zip", ""),
        ] {
            assert_eq!(read(name), expected, "{name}");
        }
    }

    #[test]
    fn each_name_of_cluster_software_has_its_ports() {
        for (name, ports) in CLUSTER_SOFTWARE {
            assert_eq!(read(name), ports.replace(',', " "));
        }
        assert_eq!(read("Corosync,pacemaker"), "5404-5412/udp 2224/tcp 3121/tcp 21064/tcp");
    }
}
