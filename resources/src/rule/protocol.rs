//! A transport protocol by number or by name.
//!
//! `TCP`, `6` and `"6"` are the same protocol. As in Calico, names are case-sensitive. Validation refuses number 0.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use serde_json::Value;

use crate::{
    field_error::{Cause, ValueError, quoted_list},
    schema::{FieldType, Missing, Shape},
};

/// The protocol number of ICMP.
pub const ICMP: u8 = 1;
/// The protocol number of IGMP.
pub const IGMP: u8 = 2;
/// The protocol number of IP in IP.
pub const IP_IN_IP: u8 = 4;
/// The protocol number of TCP.
pub const TCP: u8 = 6;
/// The protocol number of UDP.
pub const UDP: u8 = 17;
/// The protocol number of ICMPv6.
pub const ICMP_V6: u8 = 58;
/// The protocol number of SCTP.
pub const SCTP: u8 = 132;

/// A protocol with a name. Only the schema of failsafe ports allows the names in lower case, as in Calico.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ProtocolName {
    /// 6.
    #[default]
    #[serde(rename = "TCP", alias = "tcp")]
    Tcp,
    /// 17.
    #[serde(rename = "UDP", alias = "udp")]
    Udp,
    /// 1, for IPv4 only.
    #[serde(rename = "ICMP")]
    Icmp,
    /// 58, for IPv6 only.
    #[serde(rename = "ICMPv6")]
    IcmpV6,
    /// 132.
    #[serde(rename = "SCTP", alias = "sctp")]
    Sctp,
    /// 136.
    #[serde(rename = "UDPLite")]
    UdpLite,
}

impl ProtocolName {
    /// All names in the order of messages.
    pub const ALL: &'static [ProtocolName] = &[
        ProtocolName::Tcp,
        ProtocolName::Udp,
        ProtocolName::Icmp,
        ProtocolName::IcmpV6,
        ProtocolName::Sctp,
        ProtocolName::UdpLite,
    ];

    /// The name in manifests.
    pub fn as_str(self) -> &'static str {
        match self {
            ProtocolName::Tcp => "TCP",
            ProtocolName::Udp => "UDP",
            ProtocolName::Icmp => "ICMP",
            ProtocolName::IcmpV6 => "ICMPv6",
            ProtocolName::Sctp => "SCTP",
            ProtocolName::UdpLite => "UDPLite",
        }
    }

    /// The number in packets.
    pub fn number(self) -> u8 {
        match self {
            ProtocolName::Icmp => 1,
            ProtocolName::Tcp => 6,
            ProtocolName::Udp => 17,
            ProtocolName::IcmpV6 => 58,
            ProtocolName::Sctp => 132,
            ProtocolName::UdpLite => 136,
        }
    }
}

/// A protocol of a rule or a port. `Number(6)` and `Name(Tcp)` are written differently, but have the same meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// A number.
    Number(u8),
    /// A name.
    Name(ProtocolName),
}

impl Protocol {
    /// TCP.
    pub const TCP: Protocol = Protocol::Name(ProtocolName::Tcp);
    /// UDP.
    pub const UDP: Protocol = Protocol::Name(ProtocolName::Udp);

    /// The number in packets.
    pub fn number(&self) -> u8 {
        match self {
            Protocol::Number(number) => *number,
            Protocol::Name(name) => name.number(),
        }
    }

    /// Whether the protocol has ports: TCP, UDP and SCTP.
    pub fn supports_ports(&self) -> bool {
        matches!(self.number(), 6 | 17 | 132)
    }

    /// Whether it is ICMP for IPv4.
    pub fn is_icmp(&self) -> bool {
        self.number() == 1
    }

    /// Whether it is ICMPv6.
    pub fn is_icmp_v6(&self) -> bool {
        self.number() == 58
    }

    /// Parses a JSON value: a number, or a string with a number or a name.
    pub(crate) fn from_value(value: &Value) -> Result<Protocol, ValueError> {
        match value {
            Value::Number(number) => {
                number.as_u64().and_then(|number| u8::try_from(number).ok()).map(Protocol::Number).ok_or_else(
                    || ValueError::new(Cause::Invalid, "protocol number must be between 1 and 255"),
                )
            }
            Value::String(text) => Protocol::from_text(text),
            _ => Err(ValueError::new(Cause::TypeInvalid, "must be a protocol number or name")),
        }
    }

    fn from_text(text: &str) -> Result<Protocol, ValueError> {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if let (true, Ok(number)) = (digits, text.parse::<u8>()) {
            return Ok(Protocol::Number(number));
        }
        match ProtocolName::ALL.iter().find(|name| name.as_str() == text) {
            Some(name) => Ok(Protocol::Name(*name)),
            None => Err(ValueError::new(
                Cause::NotSupported,
                format!(
                    "protocol name invalid: supported values: {}, or a number between 1 and 255",
                    quoted_list(ProtocolName::ALL.iter().map(|name| name.as_str()))
                ),
            )),
        }
    }
}

impl FieldType for ProtocolName {
    const SHAPE: Shape = Shape::Enum(&["TCP", "UDP", "ICMP", "ICMPv6", "SCTP", "UDPLite"]);
    const MISSING: Missing = Missing::Default;
}

impl Default for Protocol {
    fn default() -> Protocol {
        Protocol::TCP
    }
}

impl FieldType for Protocol {
    const SHAPE: Shape = Shape::NumberOrString(|value| Protocol::from_value(value).map(drop), "\"TCP\"");
    const MISSING: Missing = Missing::Error;
}

impl fmt::Display for Protocol {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Protocol::Number(number) => number.fmt(formatter),
            Protocol::Name(name) => formatter.write_str(name.as_str()),
        }
    }
}

impl Serialize for Protocol {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Protocol::Number(number) => serializer.serialize_u8(*number),
            Protocol::Name(name) => serializer.serialize_str(name.as_str()),
        }
    }
}

impl<'de> Deserialize<'de> for Protocol {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Protocol, D::Error> {
        let value = Value::deserialize(deserializer)?;
        Protocol::from_value(&value).map_err(|error| D::Error::custom(error.reason))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_in_strings_are_numbers() {
        for (given, printed) in [(json!(6), json!(6)), (json!("6"), json!(6)), (json!("TCP"), json!("TCP"))] {
            let protocol: Protocol = serde_json::from_value(given).unwrap();
            assert_eq!(serde_json::to_value(protocol).unwrap(), printed);
            assert_eq!(protocol.number(), 6);
        }
    }

    #[test]
    fn names_are_case_sensitive() {
        for wrong in [
            json!("tcp"),
            json!("icmpv6"),
            json!("256"),
            json!("+6"),
            json!(""),
            json!(256),
            json!(-1),
            json!(1.5),
            json!(true),
        ] {
            assert!(Protocol::from_value(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn names_and_numbers_have_the_same_meaning() {
        for name in ProtocolName::ALL {
            assert_eq!(serde_json::to_value(name).unwrap(), json!(name.as_str()));
            assert_eq!(
                Protocol::Name(*name).supports_ports(),
                Protocol::Number(name.number()).supports_ports()
            );
        }
    }
}
