//! Decides whether a program accepts a connection that has reached its host, and has the words for a port where none does.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use appliance_resources::address::Family;
use appliance_resources::host::listener::Listener;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::{Packet, Path, TCP, UDP};
use appliance_resources::services::port_text;
use appliance_resources::text::printable;

/// The longest name of a program or an interface in a text. A restricted host can send any name.
const NAME_CHARS_MAX: usize = 64;

/// A port on which no program accepts the connections in question.
#[derive(Debug, PartialEq)]
pub(super) struct Unserved<'a> {
    protocol: u8,
    port: u16,
    /// What listens on the port, but at other addresses or interfaces.
    elsewhere: Vec<&'a Listener>,
}

impl<'a> Unserved<'a> {
    /// Describes the port, unless one of its listeners `serves` the connections.
    pub(super) fn find(
        listeners: impl IntoIterator<Item = &'a Listener>,
        (protocol, port): (u8, u16),
        serves: impl Fn(&Listener) -> bool,
    ) -> Option<Unserved<'a>> {
        let on_port = listeners.into_iter().filter(|one| (one.protocol, one.port) == (protocol, port));
        let elsewhere = Vec::from_iter(on_port);

        let is_served = elsewhere.iter().any(|listener| serves(listener));
        if is_served { None } else { Some(Unserved { protocol, port, elsewhere }) }
    }

    pub(super) fn has_program(&self) -> bool {
        !self.elsewhere.is_empty()
    }

    /// What the operator can do, as a sentence without its full stop.
    pub(super) fn advice(&self) -> &'static str {
        if self.has_program() {
            "No rule changes that; set the address in the configuration of the program"
        } else {
            "Start the service, or check on which port it listens"
        }
    }
}

/// For example `mariadbd listens on 3306/tcp only at 127.0.0.1`, or `nothing listens on 3306/tcp`.
impl fmt::Display for Unserved<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = port_text(self.protocol, self.port);
        if !self.has_program() {
            return write!(formatter, "nothing listens on {port}");
        }

        let named = self.elsewhere.iter().filter(|listener| !listener.name.is_empty());
        let names = BTreeSet::from_iter(named.map(|listener| bounded(&listener.name)));
        let subject = match names.len() {
            0 => "a program listens".to_owned(),
            1 => format!("{} listens", first_names(names, 1)),
            _ => format!("{} listen", first_names(names, NAMED_MAX)),
        };

        let places = BTreeSet::from_iter(self.elsewhere.iter().map(|listener| place(listener)));
        write!(formatter, "{subject} on {port} only {}", first_names(places, NAMED_MAX))
    }
}

/// The address and port at which the host needs a socket for this packet. `None` unless it is TCP or UDP and ends at the host.
pub(super) fn server_of(packet: &Packet) -> Option<SocketAddr> {
    let ends_here = matches!(packet.path, Path::In { .. } | Path::Loopback);

    (ends_here && has_sockets(packet.protocol)).then(|| packet.final_destination())
}

/// Whether the hosts know the sockets of this protocol.
pub(super) fn has_sockets(protocol: u8) -> bool {
    [TCP, UDP].contains(&protocol)
}

/// Whether a listener has this address of its host, whatever its interface is.
pub(super) fn has_address(listener: &Listener, address: IpAddr) -> bool {
    listener.address == address || listener.address == Family::of_address(address).unspecified()
}

fn place(Listener { address, interface, .. }: &Listener) -> String {
    match interface {
        Some(name) if address.is_unspecified() => format!("on {}", bounded(name)),
        Some(name) if !address.is_loopback() => format!("at {address} on {}", bounded(name)),
        _ if address.is_unspecified() => format!("for IPv{}", Family::of_address(*address).version()),
        _ => format!("at {address}"),
    }
}

fn bounded(name: &str) -> String {
    printable(&String::from_iter(name.chars().take(NAME_CHARS_MAX)))
}
