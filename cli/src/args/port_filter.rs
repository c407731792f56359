//! Parses the value of `--port` in `status`, `drops` and `flows`, such as `5432`, `53/udp`, `https`, `vrrp` or `ping`.

use appliance_planner::ports::Ports;
use appliance_resources::ProtocolName;

use crate::services::{self, Services};

/// The connections to show. Protocols are IP protocol numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PortFilter {
    /// One port. Without a `protocol`, it matches that port in each protocol that has ports.
    Port {
        number: u16,
        protocol: Option<u8>,
    },
    /// A protocol without ports.
    Protocol(u8),
    Ping,
}

impl PortFilter {
    pub(crate) fn parse(text: &str) -> Result<PortFilter, String> {
        if text.eq_ignore_ascii_case("ping") { Ok(PortFilter::Ping) } else { port_or_profile(text) }
    }

    pub(crate) fn number(self) -> Option<u16> {
        match self {
            PortFilter::Port { number, .. } => Some(number),
            PortFilter::Protocol(_) | PortFilter::Ping => None,
        }
    }

    pub(crate) fn protocol(self) -> Option<u8> {
        match self {
            PortFilter::Port { protocol, .. } => protocol,
            PortFilter::Protocol(protocol) => Some(protocol),
            PortFilter::Ping => None,
        }
    }
}

/// Parses a port, and falls back to the service names of this machine. Such a name must stand for exactly one port.
fn port_or_profile(text: &str) -> Result<PortFilter, String> {
    fixed_port(text).or_else(|why| {
        let Ok(resolved) = Services::of_this_machine().resolve(&[text.to_owned()]) else { return Err(why) };
        match resolved.ports[..] {
            [Ports::Range { first, last, protocol }] if first == last => {
                Ok(PortFilter::Port { number: first, protocol: protocol.map(ProtocolName::number) })
            }
            _ if resolved.comments.is_empty() => Err(why),
            _ => Err(format!("it stands for {}; name one of these ports", services::list(&resolved.ports))),
        }
    })
}

/// Parses the forms that mean the same on every machine: a port number, a protocol, or the built-in name of a service.
fn fixed_port(text: &str) -> Result<PortFilter, String> {
    let text = text.to_lowercase();
    if let Some(protocol) = appliance_resources::services::protocol_number(&text) {
        return Ok(PortFilter::Protocol(protocol));
    }

    let (name, protocol) =
        text.split_once('/').map_or((&text[..], None), |(name, protocol)| (name, Some(protocol)));
    let service = appliance_resources::services::services().find(|(known, _)| *known == name);
    let port = service.map_or(name, |(_, ports)| ports);

    let invalid = || {
        "must be one port, such as 5432, 53/udp or https, ping, or a protocol, such as vrrp or proto/103"
            .to_owned()
    };
    let number = port.split('/').next().unwrap_or_default().parse().map_err(|_| invalid())?;
    let Some(protocol) = protocol else { return Ok(PortFilter::Port { number, protocol: None }) };
    let known = ProtocolName::ALL
        .iter()
        .find(|known| known.as_str().eq_ignore_ascii_case(protocol))
        .ok_or_else(invalid)?;
    Ok(PortFilter::Port { number, protocol: Some(known.number()) })
}
